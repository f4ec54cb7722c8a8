"""Mutants of the rules that keep commands, captures and reads apart."""

from tests.integration.mutants.mutant import Edit, Mutant

APPLIER = 'driver/apply/applier.py'
WORKER = 'driver/apply/worker.py'
NESTED = 'tests/unit/raft/node/lifecycle/test_nested_turns.py'
PROCESSORS = 'tests/unit/raft/node/processors'


def _tested(name: str, edit: Edit, test: str, file: str) -> Mutant:
    """The name of the test states the rule."""
    return Mutant(name, edit, test.replace('_', ' '), 0, killed_by=(file, f'test_{test}'))


OVERLAPS = (
    _tested(
        'turns_nest',
        Edit(
            'driver/runtime/runtime.py',
            'section.run_when_free(self._context.run, self._run_turn)',
            'section.run(self._context.copy().run, self._run_turn)',
        ),
        'command_with_a_nested_loop_is_applied_once_and_alone',
        NESTED,
    ),
    _tested(
        'solo_starts_inside_a_turn',
        Edit('driver/runtime/runtime.py', 'while section.is_entered:', 'while False:'),
        'solo_inside_a_turn_starts_after_that_turn',
        NESTED,
    ),
    _tested(
        'shutdown_starts_inside_a_turn',
        Edit('driver/run.py', 'await _until_turn_ends(self.runtime)', 'pass'),
        'restore_with_a_nested_loop_is_not_cancelled_in_the_middle',
        NESTED,
    ),
    _tested(
        'backlog_enters_a_capture',
        Edit(
            WORKER,
            '                    await self._until_free()\n',
            '                    pass\n',
        ),
        'backlog_of_async_commands_does_not_enter_a_snapshot',
        NESTED,
    ),
    _tested(
        'handler_ends_inside_a_turn',
        Edit(WORKER, 'await self._until_free()\n        return', 'pass\n        return'),
        'async_command_that_returns_inside_a_turn_ends_after_that_turn',
        NESTED,
    ),
    _tested(
        'stop_waits_for_its_own_nested_loop',
        Edit(WORKER, 'self._section.wake_waiters()', 'pass'),
        'stop_that_is_awaited_in_a_nested_loop_ends',
        NESTED,
    ),
    _tested(
        'restore_is_outside_the_section',
        Edit('driver/apply/machine.py', 'section.run(steps.__next__)', 'next(steps)'),
        'restore_with_a_nested_loop_is_not_cancelled_in_the_middle',
        NESTED,
    ),
    _tested(
        'reader_does_not_check_again',
        Edit(APPLIER, '            await woken\n', '            return await woken\n'),
        'reader_waits_again_if_a_command_starts_before_it_resumes',
        f'{PROCESSORS}/test_between_commands.py',
    ),
    _tested(
        'handlers_starve_a_reader',
        Edit(WORKER, 'if has_woken_readers or loop.time() > end:', 'if loop.time() > end:'),
        'reader_waits_for_no_handler_but_the_running_one',
        NESTED,
    ),
    _tested(
        'interrupted_handler_runs_again',
        Edit(APPLIER, '            self._fail_half_applied(running.index)', '            pass'),
        'async_command_is_not_repeated_after_ctrl_c',
        f'{PROCESSORS}/test_interrupted_applier.py',
    ),
)

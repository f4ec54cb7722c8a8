"""Mutants of the rules for cancelled watches."""

from tests.integration.mutants.mutant import Edit, Mutant

DISPATCHER, WATCHES = '../http/client/dispatcher.py', '../machines/kv/watches.py'
TESTS = 'tests/unit/handles/waiting/test_cancelled_watches.py'


def _tested(name: str, edit: Edit, test: str) -> Mutant:
    """The name of the test states the rule."""
    return Mutant(name, edit, test.replace('_', ' '), 0, killed_by=(TESTS, f'test_{test}'))


CANCELLATIONS = (
    _tested(
        'cancelled_step_ends_the_watch',
        Edit('calls/resumable.py', 'except StopAsyncIteration:', 'except BaseException:'),
        'key_watch_resumes_after_a_timeout',
    ),
    _tested(
        'cancelled_polls_never_advance',
        Edit(WATCHES, '0.0 if self._is_poll_unanswered else POLL_TIME', 'POLL_TIME'),
        'key_watch_whose_steps_all_time_out_keeps_up_with_the_history',
    ),
    _tested(
        'lock_waiter_stays_on_the_node',
        Edit(DISPATCHER, "'linearizable query', 'local query')", "'linearizable query')"),
        'cancelled_lock_waiter_leaves_nothing_on_the_node',
    ),
    _tested(
        'queries_are_cancelled_by_name',
        Edit('../http/client/server.py', 'is_long_poll(function)', "request.name == 'events'"),
        'query_of_an_application_is_not_cancelled_with_its_caller',
    ),
)

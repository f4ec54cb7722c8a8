"""Mutants of the rules that give a lock one holder, and keep calls from being dropped."""

from tests.integration.mutants.mutant import Edit, Mutant

HOLDING, WITH_BLOCK = 'calls/holding.py', 'calls/with_block.py'
FUNCTIONS, DECORATORS = '../_functions.py', '../objects/decorators.py'
JOBS, BLOCKING = '../_handles/jobs.py', '../_handles/blocking.py'
ATTEMPTS = '../collections/queue/worker/attempts.py'
SLOTS = '../collections/queue/worker/slots.py'

ENCLOSING = 'tests/unit/collections/queue/test_enclosing_blocks.py'
DROPPED = 'tests/unit/handles/test_dropped_calls.py'
CAUGHT = 'tests/unit/handles/test_caught_losses.py'
MISTAKES = 'tests/unit/handles/test_natural_mistakes.py'
LOCKS = 'tests/unit/handles/locks/'


def _tested(name: str, edit: Edit, test: str, file: str) -> Mutant:
    """The name of the test states the rule."""
    return Mutant(name, edit, test.replace('_', ' '), 0, killed_by=(file, f'test_{test}'))


BLOCKS = (
    _tested(
        'worker_outlives_its_lock',
        Edit(ATTEMPTS, 'self.blocks = find_unreleased()', 'self.blocks = ()'),
        'worker_stops_when_the_job_that_started_it_is_aborted',
        ENCLOSING,
    ),
    _tested(
        'jobs_get_grace_after_a_loss',
        Edit(SLOTS, '[loss] if is_in_grace else running', 'running'),
        'worker_stops_without_grace_when_its_lock_is_lost',
        ENCLOSING,
    ),
    _tested(
        'job_starts_after_a_loss',
        Edit(ATTEMPTS, 'if around and self._surroundings.is_lost:', 'if False:'),
        'worker_starts_no_job_after_an_unannounced_loss',
        ENCLOSING,
    ),
    _tested(
        'release_stops_a_worker',
        Edit(HOLDING, 'self.is_released = not self._lease.cancellations', 'pass'),
        'worker_outlives_the_job_that_started_it',
        ENCLOSING,
    ),
    _tested(
        'closed_cluster_leaves_its_thread_a_lock',
        Edit(HOLDING, 'self.is_released and not is_inside and', 'self.is_released and'),
        'blocking_worker_stops_when_the_cluster_of_its_lock_is_closed',
        ENCLOSING,
    ),
    _tested(
        'attempt_never_ends',
        Edit(ATTEMPTS, 'attempt.end()', 'pass'),
        'code_that_outlives_its_attempt_fails_its_checks',
        ENCLOSING,
    ),
    _tested(
        'inner_lock_hides_the_job',
        Edit(HOLDING, '_enclosing.set((*outer, self))', '_enclosing.set((self,))'),
        'check_under_a_lock_of_the_handler_sees_the_loss_of_the_job',
        ENCLOSING,
    ),
    _tested(
        'time_limit_tells_no_thread',
        Edit(ATTEMPTS, 'attempt.revoke, text)', 'str, text)'),
        'check_under_a_lock_of_the_handler_sees_the_loss_of_the_job',
        ENCLOSING,
    ),
    _tested(
        'returned_job_tells_no_task',
        Edit(ATTEMPTS, "attempt.revoke(f'job {job.id} was interrupted')", 'pass'),
        'task_with_its_own_lock_learns_that_its_job_was_returned',
        ENCLOSING,
    ),
    _tested(
        'lost_lock_costs_an_attempt',
        Edit(ATTEMPTS, '(self.is_aborted or self._surroundings.is_lost):', 'self.is_aborted:'),
        'plain_handler_is_told_of_a_lost_lock_and_its_job_keeps_its_attempt',
        ENCLOSING,
    ),
    _tested(
        'exit_status_zero_fails',
        Edit(ATTEMPTS, 'error.code in (0, None)', 'False'),
        'exit_status_of_a_plain_handler_is_its_outcome',
        ENCLOSING,
    ),
    _tested(
        'lost_job_fails_its_cleanup',
        Edit(HOLDING, 'if it not in ignored and (', 'if ('),
        'handler_checks_its_job_again_after_an_inner_block',
        LOCKS + 'test_check_held.py',
    ),
    _tested(
        'garbage_collection_ends_a_block',
        Edit(WITH_BLOCK, 'holding.context_manager = self', 'pass'),
        'block_that_nothing_refers_to_stays_held',
        LOCKS + 'test_reused_blocks.py',
    ),
    _tested(
        'async_block_is_true',
        Edit(WITH_BLOCK, "raise explain_truth_test(self._method, 'async with')", 'return True'),
        'block_has_no_truth_value',
        LOCKS + 'test_reused_blocks.py',
    ),
    _tested(
        'blocking_block_is_true',
        Edit(BLOCKING, "raise explain_truth_test(self._subject[0], 'with')", 'return True'),
        'block_has_no_truth_value',
        LOCKS + 'test_shared_blocks.py',
    ),
    _tested(
        'async_lock_decorates_anything',
        Edit(
            WITH_BLOCK, 'if not is_async(function) and not is_async(unwrap(function)):', 'if False:'
        ),
        'async_lock_decorates_only_async_functions',
        LOCKS + 'test_decorated_functions.py',
    ),
    _tested(
        'blocking_lock_decorates_anything',
        Edit(BLOCKING, 'if is_async(func) or is_generator(func):', 'if False:'),
        'blocking_lock_refuses_a_function_that_would_run_after_the_release',
        LOCKS + 'test_decorated_functions.py',
    ),
    _tested(
        'nested_lock_waits',
        Edit('../_handles/locks/service.py', 'self.refuse_nesting(name, current_task())', 'pass'),
        'nested_lock_is_refused_and_the_outer_one_stays_held',
        LOCKS + 'test_nested_locks.py',
    ),
    _tested(
        'job_waits_for_its_own_lock',
        Edit(JOBS, 'self._block.runner = current_task()', 'pass'),
        'job_is_refused_the_lock_under_which_it_runs',
        LOCKS + 'test_nested_locks.py',
    ),
    _tested(
        'thread_waits_for_its_own_lock',
        Edit(BLOCKING, 'self._refuse_nesting(current_thread())', 'pass'),
        'nested_lock_of_a_thread_is_refused',
        LOCKS + 'test_nested_locks.py',
    ),
    _tested(
        'token_replaces_a_default',
        Edit(JOBS, 'if parameter := find_optional_parameter(job):', "if parameter := '':"),
        'function_that_would_go_wrong_is_refused_before_any_request',
        LOCKS + 'test_job_functions.py',
    ),
    _tested(
        'plain_job_blocks_the_loop',
        Edit(JOBS, 'if is_async(self._job) else', 'if True else'),
        'plain_function_runs_in_a_thread',
        LOCKS + 'test_job_functions.py',
    ),
    _tested(
        'thread_outlives_its_lock',
        Edit(JOBS, 'while not thread.done():', 'for _ in range(1):'),
        'cancelled_plain_function_is_told_and_keeps_its_lock_until_it_ends',
        LOCKS + 'test_job_functions.py',
    ),
    _tested(
        'completed_run_is_repeated',
        Edit(JOBS, 'await self._plan.record_run()', 'pass'),
        'plain_run_counts_if_it_ends_without_noticing_its_cancellation',
        LOCKS + 'test_job_functions.py',
    ),
    _tested(
        'interrupted_run_counts',
        Edit(JOBS, ' and self._find_caught_loss() is None:', ':'),
        'plain_run_counts_if_it_ends_without_noticing_its_cancellation',
        LOCKS + 'test_job_functions.py',
    ),
    _tested(
        'repeated_cancellation_ends_the_cleanup',
        Edit(JOBS, 'if self.is_stopping and not self._is_lost():', 'if False:'),
        'repeated_cancellation_does_not_interrupt_the_cleanup',
        LOCKS + 'test_job_functions.py',
    ),
    _tested(
        'leader_leaves_after_a_caught_loss',
        Edit(JOBS, 'plan.end_run(result, self._find_caught_loss())', 'plan.end_run(result, None)'),
        'leader_that_returns_is_run_again_if_it_was_told',
        CAUGHT,
    ),
    _tested(
        'command_looks_plain',
        Edit(DECORATORS, '    return mark_as_async(call)\n', '    return call\n'),
        'method_looks_async_to_frameworks_but_a_plain_wrapper_does_not',
        DROPPED,
    ),
    _tested(
        'wrapper_looks_async',
        Edit(FUNCTIONS, 'if inspect.isfunction(marked):', 'if False:'),
        'method_looks_async_to_frameworks_but_a_plain_wrapper_does_not',
        DROPPED,
    ),
    _tested(
        'blocking_state_drops_its_calls',
        Edit(BLOCKING, 'self.__caller.thread = thread', 'pass'),
        'object_of_a_blocking_cluster_blocks_except_on_its_loop',
        DROPPED,
    ),
    _tested(
        'dropped_call_counts_as_done',
        Edit(FUNCTIONS, 'self._dropped.append(self.name)', 'pass'),
        'plain_job_that_drops_a_call_fails_at_once',
        DROPPED,
    ),
    _tested(
        'used_call_counts_as_dropped',
        Edit(FUNCTIONS, 'self.is_unused = False', 'pass'),
        'plain_handler_that_uses_its_call_is_done',
        DROPPED,
    ),
    _tested(
        'generator_counts_as_done',
        Edit(FUNCTIONS, 'if isinstance(result, GeneratorType | AsyncGeneratorType):', 'if False:'),
        'plain_job_that_returns_a_generator_fails_at_once',
        DROPPED,
    ),
    _tested(
        'retry_delay_is_cut',
        Edit(
            '../collections/queue/worker/options.py',
            'if has_default_cap and retry.attempts != 1',
            'if False and retry.attempts != 1',
        ),
        'refusal_keeps_its_class_and_names_the_remedy',
        MISTAKES,
    ),
    _tested(
        'retry_takes_attempts_for_a_delay',
        Edit(
            '../collections/queue/jobs.py',
            '@dataclass(frozen=True, kw_only=True)\nclass Retry',
            '@dataclass(frozen=True)\nclass Retry',
        ),
        'refusal_keeps_its_class_and_names_the_remedy',
        MISTAKES,
    ),
)

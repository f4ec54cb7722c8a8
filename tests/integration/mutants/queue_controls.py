"""Mutants of the order of returning jobs, of pauses, and of the changes that operators make."""

from tests.integration.mutants.mutant import Edit, Mutant

STEPS = '../collections/queue/steps'
RETURNING = 'tests/unit/collections/queue/test_returning_jobs.py'
TIMERS = 'tests/unit/collections/queue/test_puts_without_caller.py'
CONTROLS = 'tests/unit/collections/queue/test_controls.py'
SHELL = 'tests/unit/cli/test_jobs_incident.py'

QUEUE_CONTROLS = (
    Mutant(
        'returning_job_keeps_its_place',
        Edit(f'{STEPS}/places.py', 'RETURNS_IN_PLACE = 4', 'RETURNS_IN_PLACE = 5'),
        'a job goes to the back at its fifth return',
        0,
        killed_by=(RETURNING, 'test_job_loses_its_place_at_its_fifth_return'),
    ),
    Mutant(
        'postponement_is_no_return',
        Edit(
            f'{STEPS}/lifecycle.py', 'if context().protocol_version >= FAIR_RETURNS:', 'if False:'
        ),
        'a postponement counts as a return',
        0,
        killed_by=(RETURNING, 'test_job_loses_its_place_at_its_fifth_return'),
    ),
    Mutant(
        'old_log_moves_jobs_to_the_back',
        Edit(
            f'{STEPS}/lifecycle.py', 'if now.protocol_version < FAIR_RETURNS or stores', 'if stores'
        ),
        'before protocol version 10, a job always keeps its place',
        0,
        killed_by=(RETURNING, 'test_job_loses_its_place_at_its_fifth_return'),
    ),
    Mutant(
        'place_is_given_out_as_an_id',
        Edit(f'{STEPS}/lifecycle.py', 'queue.last_id = place', 'pass'),
        'no job gets the number of a place as its id',
        0,
        killed_by=(
            RETURNING,
            'test_job_at_the_back_stays_ahead_of_later_jobs_and_of_lower_priorities',
        ),
    ),
    Mutant(
        'job_at_the_back_looks_cancelled',
        Edit(
            f'{STEPS}/lifecycle.py',
            'if places.find_job(queue, first) in queue.jobs:',
            'if first in queue.jobs:',
        ),
        'cancelling a job does not remove another one that has lost its place',
        0,
        killed_by=(RETURNING, 'test_job_at_the_back_is_cancelled_only_by_its_own_id'),
    ),
    Mutant(
        'place_outlives_its_entry',
        Edit(f'{STEPS}/room.py', 'places.forget_unused(queue)', 'pass'),
        'a queue that is reset forgets its places',
        0,
        killed_by=(RETURNING, 'test_place_is_forgotten_when_the_application_resets_its_queue'),
    ),
    Mutant(
        'timer_loses_its_job',
        Edit(f'{STEPS}/room.py', 'call is None or call.has_caller or', 'True or'),
        'a timer may exceed `max_size`',
        0,
        killed_by=(TIMERS, 'test_timer_and_end_of_a_lease_add_their_jobs_to_a_full_queue'),
    ),
    Mutant(
        'old_timer_exceeds_the_size',
        Edit(f'{STEPS}/room.py', 'call.protocol_version < OVERFULL_QUEUES', 'False'),
        'before protocol version 10, a timer respects `max_size`',
        0,
        killed_by=(TIMERS, 'test_timer_exceeds_the_size_only_from_protocol_10_on'),
    ),
    Mutant(
        'paused_queue_serves_idle_workers',
        Edit(
            f'{STEPS}/deliveries.py',
            'bool(queue.ready) and not room.is_paused(queue)',
            'bool(queue.ready)',
        ),
        'a claim waits during a pause',
        0,
        killed_by=(CONTROLS, 'test_take_waits_during_a_pause_and_its_timeout_mentions_that'),
    ),
    Mutant(
        'paused_queue_serves_busy_workers',
        Edit(f'{STEPS}/deliveries.py', 'goes_on = goes_on and not room.is_paused(queue)', 'pass'),
        'a report gets no next job during a pause',
        0,
        killed_by=(CONTROLS, 'test_pause_lets_running_jobs_finish_and_starts_no_others'),
    ),
    Mutant(
        'recount_ends_a_pause',
        Edit(
            f'{STEPS}/room.py',
            'if queue.consensual_tallies is not None:  # keep',
            'if False:  # keep',
        ),
        'a pause survives a recount',
        0,
        killed_by=(CONTROLS, 'test_pause_survives_a_snapshot_a_recount_and_a_migration'),
    ),
    Mutant(
        'own_snapshot_loses_a_pause',
        Edit(f'{STEPS}/controls.py', 'if lifecycle.would_lose_marks(queue):', 'if False:'),
        'a queue that would forget a pause refuses it',
        0,
        killed_by=(CONTROLS, 'test_queue_that_would_ignore_or_forget_a_pause_refuses_it'),
    ),
    Mutant(
        'pause_needs_no_activation',
        Edit(
            f'{STEPS}/controls.py', 'if context().protocol_version < QUEUE_CONTROLS:', 'if False:'
        ),
        'a command cannot pause a queue before protocol version 10',
        0,
        killed_by=(CONTROLS, 'test_command_cannot_pause_a_queue_before_protocol_10'),
    ),
    Mutant(
        'pause_counts_as_waiting',
        Edit(f'{STEPS}/controls.py', 'managed.resumed_at = context().time', 'pass'),
        'the waiting time of a job counts from the end of a pause',
        0,
        killed_by=(CONTROLS, 'test_pause_is_visible_but_no_problem_and_no_waiting_time'),
    ),
    Mutant(
        'paused_queue_asks_for_workers',
        Edit(
            f'{STEPS}/room.py',
            "if content == 'jobs' and (is_paused(queue) or is_paused(fullest)):",
            'if False:',
        ),
        'a paused queue that is full advises to resume it',
        0,
        killed_by=(CONTROLS, 'test_full_quota_advises_to_resume_if_that_helps'),
    ),
    Mutant(
        'bulk_retry_sends_reminders_early',
        Edit(
            f'{STEPS}/controls.py',
            'return has_run and run_now(queue, number)',
            'return run_now(queue, number)',
        ),
        'in bulk, a job that has never run stays delayed',
        0,
        killed_by=(CONTROLS, 'test_bulk_change_ends_backoffs_and_spares_jobs_that_have_never_run'),
    ),
    Mutant(
        'recent_failure_is_dropped',
        Edit(
            f'{STEPS}/controls.py',
            'failed_at is not None and failed_at < time',
            'failed_at is not None',
        ),
        '`older_than` spares recent failures',
        0,
        killed_by=(CONTROLS, 'test_only_jobs_that_failed_long_enough_ago_are_dropped'),
    ),
    Mutant(
        'failure_of_unknown_age_is_dropped',
        Edit(
            f'{STEPS}/controls.py',
            'failed_at is not None and failed_at < time',
            'failed_at is None or failed_at < time',
        ),
        '`older_than` spares a failure without a time',
        0,
        killed_by=(CONTROLS, 'test_job_without_a_time_of_failure_is_not_dropped_by_age'),
    ),
    Mutant(
        'match_finds_a_prefix',
        Edit(
            '../cli/jobs/filters.py',
            'fnmatchcase(text, self.pattern)',
            "fnmatchcase(text, self.pattern + '*')",
        ),
        '`--match` compares a whole field',
        0,
        killed_by=(SHELL, 'test_match_compares_a_whole_field'),
    ),
    Mutant(
        'matching_removal_sweeps_all',
        Edit(
            '../cli/jobs/changes.py',
            'len(numbers), _change_by_id(queue, change, numbers)',
            'len(numbers), _sweep(queue, retries=False)',
        ),
        'a removal touches only the jobs that it has counted',
        0,
        killed_by=(SHELL, 'test_removal_touches_only_the_jobs_that_it_has_counted'),
    ),
)

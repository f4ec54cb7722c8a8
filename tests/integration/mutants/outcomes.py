"""Mutants of the outcomes that callers get. Tests kill them, not the simulator."""

from tests.integration.mutants.mutant import Edit, Mutant

LEADER_REQUESTS, MEMBERSHIP_REQUESTS, COMMAND_REQUESTS = (
    'driver/requests/base.py',
    'driver/requests/membership.py',
    'driver/requests/commands.py',
)
TEST = 'tests/unit/raft/node/commands/test_outcomes.py'
SESSIONS_TEST = 'tests/unit/raft/node/sessions/test_evicted_sessions.py'

OUTCOMES = (
    Mutant(
        'call_continues_in_another_cluster',
        Edit(
            LEADER_REQUESTS,
            '            self._interrupt(others, error)',
            '            pass',
        ),
        'a command is applied only in the cluster that it was submitted to (docs/design.md §4)',
        0,
        killed_by=(
            TEST,
            'test_waiting_command_is_not_applied_in_a_new_cluster_after_solo',
        ),
    ),
    Mutant(
        'change_that_may_have_begun_is_reported_as_failed',
        Edit(
            MEMBERSHIP_REQUESTS,
            '        call.unreplied += 1',
            '        pass',
        ),
        'a change that may have been made is not reported as failed (docs/design.md §2: errors)',
        0,
        killed_by=(
            TEST,
            'test_timeout_before_the_first_reply_of_the_leader_raises_outcome_unknown',
        ),
    ),
    Mutant(
        'final_refusal_hides_an_unanswered_request',
        Edit(
            MEMBERSHIP_REQUESTS,
            '            error = self.interruption_error(error)',
            '            pass',
        ),
        'a change that may have been made is not reported as failed (docs/design.md §2: errors)',
        0,
        killed_by=(
            'tests/unit/raft/node/membership/test_waiting_changes.py',
            'test_unknown_member_after_an_unanswered_request_leaves_the_outcome_unknown',
        ),
    ),
    Mutant(
        'temporary_refusal_hides_an_unanswered_request',
        Edit(MEMBERSHIP_REQUESTS, 'call.interruption_error(call.conflict)', 'call.conflict'),
        'a change that may have been made is not reported as failed (docs/design.md §2: errors)',
        0,
        killed_by=(
            TEST,
            'test_refusal_after_an_unanswered_request_raises_outcome_unknown',
        ),
    ),
    Mutant(
        'commands_of_an_evicted_session_have_unknown_outcomes',
        Edit(
            COMMAND_REQUESTS,
            '            self._leave_session(is_all_seen=True)',
            '            self._leave_session(is_all_seen=False)',
        ),
        'a command that was certainly not applied is sent in a new session (thesis §6.3)',
        0,
        killed_by=(
            SESSIONS_TEST,
            'test_commands_of_an_idle_node_are_applied_in_a_new_session',
        ),
    ),
    Mutant(
        'stop_forgets_a_proposal',
        Edit(
            COMMAND_REQUESTS,
            'if not self._may_propose_new and not call.is_proposed:',
            "if not self._may_propose_new and not setattr(call, 'is_proposed', False):",
        ),
        'a command that waits to be resent may be applied, so it must not get `NodeStopped`',
        0,
        killed_by=(
            'tests/unit/simulation/test_stops_under_load.py',
            'test_call_that_got_node_stopped_is_never_applied',
        ),
    ),
    Mutant(
        'leaving_replica_waits',
        Edit(
            'driver/stopping/steps.py',
            'await _leave(run)',
            'await _leave(run); await _finish_commands(run)',
        ),
        'a replica that has left stops at once, or it would join again',
        0,
        killed_by=(
            'tests/unit/raft/node/membership/test_replicas.py',
            'test_replica_that_leaves_does_not_wait_for_its_commands',
        ),
    ),
    Mutant(
        'reset_keeps_the_state',
        Edit(
            'driver/apply/machine.py',
            "refuse_coroutine(reset(), 'reset()')",
            'pass',
        ),
        'a reset erases the state machine (docs/design.md §2)',
        0,
        killed_by=(
            'tests/unit/raft/node/membership/test_removal.py',
            'test_reset_erases_a_detached_node',
        ),
    ),
)

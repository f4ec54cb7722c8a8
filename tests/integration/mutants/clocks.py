"""Mutants of the rules by which the cluster's clock counts an outage of all nodes."""

from tests.integration.mutants.mutant import Edit, Mutant

CLOCK, ELECTION = 'core/clock.py', 'core/election.py'
TEST = 'tests/unit/raft/core/test_clock.py'
SHORTEST = TEST, 'test_new_leader_adds_the_shortest_outage_of_its_voters_as_downtime'

OUTAGES = (
    Mutant(
        'leader_trusts_its_own_date',
        Edit(ELECTION, 'become_leader(state, candidate.voters_offset)', 'become_leader(state)'),
        'the shortest outage that an elector has measured counts',
        0,
        killed_by=SHORTEST,
    ),
    Mutant(
        'leader_ignores_the_outage',
        Edit(ELECTION, 'max(time, earliest_estimate)', 'time'),
        "the cluster's clock counts an outage of all nodes",
        0,
        killed_by=SHORTEST,
    ),
    Mutant(
        'step_of_a_running_clock_is_an_outage',
        Edit('core/raft.py', 'clock.update_origin(state)', 'pass'),
        'a wall clock measures only the time during which its node was stopped',
        0,
        killed_by=(TEST, 'test_running_node_stores_its_origin_once_that_has_moved_by_a_second'),
    ),
    Mutant(
        'unset_date_is_an_origin',
        Edit(CLOCK, 'if is_set else', 'if True else'),
        'the correction of an unset wall clock adds no time',
        0,
        killed_by=(TEST, 'test_running_node_stores_its_origin_once_that_has_moved_by_a_second'),
    ),
    Mutant(
        'outage_uses_up_the_trial',
        Edit(ELECTION, 'trial.since + clock.measure_downtime(state)', 'trial.since'),
        'an outage leaves the day in which a release can be rolled back',
        0,
        killed_by=(
            'tests/unit/raft/core/test_trials.py',
            'test_outage_of_all_nodes_does_not_count_towards_the_trial',
        ),
    ),
)

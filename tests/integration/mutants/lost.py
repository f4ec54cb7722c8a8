"""Mutants of how a member that lost data gives up its vote and joins again.

The simulator kills those in `NOTICED`, and tests kill those in `LOST`.
"""

from tests.integration.mutants.mutant import Edit, Mutant

DEPARTURE, ROUTING = 'core/departure.py', 'core/routing.py'
LEARNERS, REPLICATION = 'core/learners.py', 'core/replication.py'
STATE = 'core/state.py'
SNAPSHOTS = 'core/snapshots.py'

LOST_DATA_TESTS = 'tests/unit/raft/core/test_lost_data.py'
READMISSION_TESTS = 'tests/unit/raft/core/test_readmission.py'
MEMBER_TESTS = 'tests/unit/raft/core/test_snapshot_membership.py'
LEARNER_TESTS = 'tests/unit/raft/paper/test_thesis_4_2_learners.py'
STALL_TESTS = 'tests/unit/raft/core/test_stalled_disks.py'

NOTICED = (
    Mutant(
        'slow_disk_counts_as_an_acknowledgement',
        Edit(
            REPLICATION,
            'durable = min(state.durability.durable_index, previous + len(request.entries))',
            'durable = previous + len(request.entries)',
        ),
        'only what is durable is acknowledged (Figure 2)',
        20,
        killed_by=(
            STALL_TESTS,
            'test_heartbeat_is_answered_while_the_disk_is_stalled',
        ),
    ),
    Mutant(
        'never_readmits',
        Edit(LEARNERS, '        _readmit_lost_members(state, leader)', '        pass'),
        'a member that lost its data is added again (docs/design.md §4)',
        50,
        killed_by=(
            READMISSION_TESTS,
            'test_voter_that_lost_its_data_becomes_a_learner_and_then_a_voter',
        ),
    ),
    Mutant(
        'drops_slow_learners',
        Edit(
            LEARNERS,
            '    if state.now - progress.liveness.last_reply_at >= limit:',
            '    if (it := progress.standing.round) and state.now - it.started_at >= 1:',
        ),
        'a learner that answers is not dropped (docs/design.md §4)',
        300,
        killed_by=(LEARNER_TESTS, 'test_slow_learner_is_not_dropped_while_it_answers'),
    ),
    Mutant(
        'learner_hides_the_lost_voter',
        Edit(
            REPLICATION,
            '    for member in configuration.members:',
            '    for member in {member.id: member for member in configuration.members}.values():',
        ),
        'a voter that gets its old disk back is still a voter (docs/design.md §4)',
        200,
        killed_by=(
            READMISSION_TESTS,
            'test_cluster_continues_when_a_lost_disk_is_found_before_the_joint_change',
        ),
    ),
    Mutant(
        'follows_without_entries_that_it_acknowledged',
        Edit(REPLICATION, '    if lacks_acknowledged(state, request):', '    if False:'),
        'a node whose storage went back in time gives up its vote (docs/design.md §4)',
        40,
        also=Edit(
            SNAPSHOTS, '    if replication.lacks_acknowledged(state, request):', '    if False:'
        ),
        killed_by=(
            LOST_DATA_TESTS,
            'test_node_that_lacks_an_acknowledged_entry_awaits_readmission',
        ),
    ),
)

LOST = (
    Mutant(
        'snapshot_hides_lost_entries',
        Edit(
            SNAPSHOTS,
            '    if replication.lacks_acknowledged(state, request):',
            '    if False:',
        ),
        'a node whose storage went back in time gives up its vote (docs/design.md §4)',
        0,
        killed_by=(LOST_DATA_TESTS, 'test_snapshot_does_not_hide_that_a_node_lost_data'),
    ),
    Mutant(
        'stalled_disks_depose_the_leader',
        Edit(
            REPLICATION,
            '    if state.is_disk_stalled:',
            '    if False:',
        ),
        'a leader stays while the disks of its followers stall (docs/design.md §4)',
        0,
        killed_by=(STALL_TESTS, 'test_leader_stays_while_the_disks_of_both_followers_stall'),
    ),
    Mutant(
        'lost_voter_loses_its_place_at_once',
        Edit(
            LEARNERS,
            '    new = Configuration(old.voters, (), others + tuple(added.values()), old.replicas)',
            '    new = Configuration(old.without([*added]).voters, (), '
            'others + tuple(added.values()))',
        ),
        'a lost voter keeps its place until it is replaced (docs/design.md §4)',
        0,
        killed_by=(
            READMISSION_TESTS,
            'test_voter_that_lost_its_data_becomes_a_learner_and_then_a_voter',
        ),
    ),
    Mutant(
        'lost_incarnation_stays_a_voter',
        Edit(
            LEARNERS,
            '    voters = tuple(member for member in old.voters if member.id not in ready_ids)',
            '    voters = old.voters',
        ),
        'the learner that caught up takes the place of the lost voter (docs/design.md §4)',
        0,
        killed_by=(
            READMISSION_TESTS,
            'test_voter_that_lost_its_data_becomes_a_learner_and_then_a_voter',
        ),
    ),
    Mutant(
        'promotes_before_they_caught_up',
        Edit(
            LEARNERS,
            'if state.now - progress.standing.round.started_at < state.settings.election_timeout:',
            'if True:',
        ),
        'learners are promoted when they have caught up (thesis §4.2.1)',
        0,
        killed_by=(LEARNER_TESTS, 'test_slow_round_is_followed_by_another_round'),
    ),
    Mutant(
        'readmits_detached_nodes',
        Edit(LEARNERS, '            member in members\n', '            True\n'),
        'a detached node stays out (§6)',
        0,
        killed_by=(READMISSION_TESTS, 'test_member_that_is_being_detached_is_not_readmitted'),
    ),
    Mutant(
        'readmits_by_earlier_replies',
        Edit(
            LEARNERS,
            '                state, leader, state.voter_groups, progress.standing.replying_since\n',
            '                state, leader, state.voter_groups\n',
        ),
        'a majority has replied since the member was lost (docs/design.md §4)',
        0,
        killed_by=(READMISSION_TESTS, 'test_no_voter_is_readmitted_after_a_majority_lost_its_data'),
    ),
    Mutant(
        'asks_a_node_with_a_history_again_and_again',
        Edit(
            LEARNERS,
            '            and incarnation not in known | {progress.standing.rejected_incarnation}',
            '            and incarnation not in known',
        ),
        'the log tells the operator only once to reset the node (docs/design.md §4)',
        0,
        killed_by=(
            READMISSION_TESTS,
            'test_node_with_data_of_another_cluster_is_not_readmitted',
        ),
    ),
    Mutant(
        'forgets_that_it_may_have_voted',
        Edit(
            DEPARTURE,
            '    if not was_voter(state) and state.has_all_configurations:',
            '    if not was_voter(state):',
        ),
        'a node that may have been a voter does not empty itself (docs/design.md §4)',
        0,
        killed_by=(
            MEMBER_TESTS,
            'test_removed_node_with_only_an_older_snapshot_keeps_its_data',
        ),
    ),
    Mutant(
        'leader_may_be_voted_out_by_a_forgotten_vote',
        Edit('core/terms.py', '    if state.voted_for is None:', '    if False:'),
        'the leader of a term has the votes of its followers in it (§5.2)',
        0,
        killed_by=(
            LOST_DATA_TESTS,
            'test_follower_that_lost_its_vote_does_not_elect_a_second_leader',
        ),
    ),
    Mutant(
        'promotes_a_learner_whose_node_is_back_with_its_old_disk',
        Edit(
            LEARNERS,
            '        if progress.liveness.last_reply_at > since and not '
            '_runs_with_old_data(leader, progress)',
            '        if progress.liveness.last_reply_at > since',
        ),
        'a running voter is not replaced by a learner that no longer exists (docs/design.md §4)',
        0,
        killed_by=(
            READMISSION_TESTS,
            'test_learner_is_not_promoted_after_its_node_found_its_old_disk',
        ),
    ),
    Mutant(
        'any_inquiry_may_erase_old_data',
        Edit(
            LEARNERS,
            '    if state.awaits_readmission and request.incarnation_to_replace == '
            'state.incarnation:',
            '    if state.awaits_readmission:',
        ),
        'a node erases its data only for a leader that is about to add it (docs/design.md §4)',
        0,
        killed_by=(
            LOST_DATA_TESTS,
            'test_node_that_awaits_readmission_cannot_be_attached_to_another_cluster',
        ),
    ),
    Mutant(
        'believes_a_configuration_that_was_lost',
        Edit(
            ROUTING,
            '        is_lost = True',
            '        is_lost = False',
        ),
        'a removed node is informed (§6)',
        0,
        killed_by=(MEMBER_TESTS, 'test_non_member_with_a_configuration_below_the_base_is_refused'),
    ),
    Mutant(
        'overwritten_change_counts_as_begun',
        Edit(
            STATE,
            '            entry if entry.index <= self.commit_index else entry.without_request()',
            '            entry',
        ),
        'a change that was overwritten may be requested again (§6)',
        0,
        killed_by=(MEMBER_TESTS, 'test_overwritten_change_can_be_requested_again'),
    ),
)

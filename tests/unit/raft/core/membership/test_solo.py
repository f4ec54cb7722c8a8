"""Solo, leave and reset: what a node does without the other members (docs/design.md §2).

By solo, a node leaves its cluster and leads a new one alone. The only member of a cluster can leave
it, and is then detached. A detached node can be reset, which erases its data.
"""

from random import Random
from zlib import crc32

import pytest
from msgspec.structs import replace

from consensual.raft.core.epochs import lineage_of
from consensual.raft.core.events import (
    LeaveRequested,
    ResetRequested,
    RestoreRequested,
    SoloRequested,
)
from consensual.raft.core.log import NoOp
from consensual.raft.core.messages import Reason, Refused
from consensual.raft.core.raft import Raft
from consensual.raft.errors import MembershipChangeInProgress, NodeNotEmpty, NotMember
from tests.support.core import Core, follower_core, leader_core, settled_leader
from tests.support.core_values import (
    CLUSTER,
    SETTINGS,
    address,
    append_entries,
    configuration,
    stored,
)


def test_solo_makes_a_new_node_the_leader_of_a_new_cluster():
    core = Core('a')
    core.step(SoloRequested())
    assert (core.role, core.state.current_term) == ('leader', 1)
    assert [voter.id for voter in core.state.configuration.voters] == ['a']
    assert core.state.cluster_id != ''
    assert core.entries[-1].payload == NoOp()
    assert core.state.commit_index == core.state.log.last_index == 2
    assert core.disk.hard_state == core.state.hard_state


def test_solo_node_stores_its_own_vote_for_the_term_that_it_leads():
    """§5.2: no other node may get its vote in that term."""
    core = Core('a')
    core.step(SoloRequested())
    assert core.disk.hard_state.voted_for == 'a'


def test_solo_keeps_the_log_of_a_member_and_raises_the_term():
    """The node leaves its cluster without the consent of the other members."""
    core = follower_core([1, 1, 2], term=5)
    history = core.entries
    core.step(SoloRequested())
    assert core.entries[:3] == history
    assert (core.role, core.state.current_term, core.resets) == ('leader', 1_000_000, 0)
    assert core.state.cluster_id not in ('', 'cluster')
    assert [index for index, _ in core.applied] == [1, 2, 3, 4, 5]


def test_each_new_cluster_with_old_data_begins_an_epoch():
    """It may lack entries of the cluster before, and the state machines must notice that."""
    core = follower_core([1, 1, 2], term=5)
    core.step(SoloRequested())
    core.step(SoloRequested())
    assert core.state.current_term == 2_000_000


def test_solo_warns_of_the_members_that_are_left_behind():
    """They may still form a majority and accept commands. So an operator must know of them."""
    core = follower_core([1, 1], configurations={2: configuration('abc', learners='d')})
    core.step(SoloRequested())
    (warning,) = [text for text in core.notices if 'without the consent' in text]
    assert 'b, c, d' in warning


def test_solo_does_not_warn_if_no_members_are_left_behind():
    """A removed node is not a member any more, although its log names the others."""
    disk = stored('a', [1])
    removed = Core('a', replace(disk, hard_state=replace(disk.hard_state, is_attached=False)))
    for core in (Core('a'), follower_core([1], voters='a'), removed):
        core.step(SoloRequested())
        assert not any('without the consent' in text for text in core.notices)


def test_solo_node_refuses_messages_of_its_former_cluster():
    """The cluster id is checked before the term (docs/design.md §4)."""
    core = follower_core([1])
    core.step(SoloRequested())
    reply = core.ask(append_entries(term=99, prev=(1, 1)))
    assert reply == Refused(Reason.CLUSTER, core.state.cluster_id)
    assert core.role == 'leader'


def test_solo_refuses_the_reads_that_are_waiting():
    """They were waiting for a confirmation by the former cluster."""
    core = leader_core([1])
    call = core.read()
    core.step(SoloRequested())
    assert core.answers[call].reason == Reason.NOT_LEADER


def test_cluster_ids_of_one_node_differ_although_its_random_numbers_repeat():
    """docs/design.md §4: every cluster that a node founds has another id, even after a restart.

    A restarted node may draw the same random numbers again. Two clusters with the same id would
    take each other's messages for their own.
    """
    cores = [Core('a')]
    cores[0].step(SoloRequested())
    for _ in range(2):
        cores.append(Core('a', cores[-1].disk))
        cores[-1].step(SoloRequested())
    assert len({core.state.cluster_id for core in cores}) == 3


def test_cluster_ids_of_two_nodes_differ_although_their_random_numbers_are_the_same():
    """docs/design.md §4: a cluster's id is made from the id of the node that founded it, too.

    So two nodes found different clusters, even if both draw the same random numbers.
    """

    def bootstrap_cluster(id_: str) -> str:
        # Both nodes have the same random seed.
        raft = Raft(address(id_), settings=SETTINGS, random=Random(7), now=0.0)
        raft.step(SoloRequested(), 0.0)
        return raft.state.cluster_id

    assert bootstrap_cluster('x') != bootstrap_cluster('y')
    assert bootstrap_cluster('x') == bootstrap_cluster('x')


def test_only_member_can_leave_and_keeps_its_log():
    """It is still detached after a restart."""
    core = leader_core([1], voters='a')
    history = core.entries
    core.step(LeaveRequested())
    for node in (core, Core('a', core.disk)):
        assert (node.role, node.deadline, node.entries) == ('detached', None, history)


def test_member_of_a_larger_cluster_cannot_leave_by_itself():
    """The cluster must commit its removal (§6)."""
    core = leader_core([1])
    with pytest.raises(MembershipChangeInProgress):
        core.step(LeaveRequested())
    assert core.role == 'leader'


def test_last_member_does_not_leave_while_its_configuration_is_uncommitted():
    """§6: the last member cannot leave before the removal of the others is committed.

    Otherwise the other node would stay in C_old,new, and no leader could complete the change.
    """
    core = settled_leader('ab')
    core.is_disk_slow = True
    core.detach('b')
    core.persist()  # the no-op that precedes a removal
    core.persist()  # C_old,new; the write of C_new is not complete
    core.acknowledge_all('b')
    assert core.state.configuration == configuration('a')
    assert core.state.latest_configuration.index > core.state.commit_index
    with pytest.raises(MembershipChangeInProgress):
        core.step(LeaveRequested())
    assert core.role == 'leader'
    core.persist()
    core.step(LeaveRequested())
    assert core.role == 'detached'


def test_detached_node_cannot_leave():
    with pytest.raises(NotMember):
        Core('a').step(LeaveRequested())


def test_attached_node_cannot_be_reset():
    """The other members count the entries that it has acknowledged, so it must detach first."""
    core = follower_core([1])
    with pytest.raises(MembershipChangeInProgress):
        core.step(ResetRequested())
    assert core.terms == [1]


@pytest.mark.parametrize(
    ('voters', 'latest'),
    [('ab', configuration('a', outgoing='ab')), ('a', configuration('a', learners='b'))],
    ids=['joint', 'learner'],
)
def test_last_voter_cannot_dissolve_the_cluster_during_a_change(voters, latest):
    """Node b is still a member."""
    core = follower_core([1, 1], voters=voters, configurations={2: latest})
    with pytest.raises(MembershipChangeInProgress):
        core.step(LeaveRequested())


BACKUP = RestoreRequested(index=20, term=5, time=7.5, data=b'state', checksum=crc32(b'state'))


def test_new_cluster_begins_with_the_state_of_a_backup():
    """Its log continues after the backup, in a later term, and its clock continues, too."""
    core = Core('a')
    core.step(BACKUP)
    state = core.state
    assert (core.role, state.current_term) == ('leader', 1_000_000)
    assert state.snapshot is not None
    assert (state.snapshot.index, state.snapshot.data) == (20, b'state')
    assert (state.log.first_index, state.commit_index) == (21, 22)
    assert state.log.time_at(21) >= 7.5
    assert [voter.id for voter in state.configuration.voters] == ['a']
    assert state.cluster_id != ''


def test_new_cluster_begins_in_a_later_epoch_than_its_backup():
    """§5.3: terms never decrease along a log, also if the old cluster was restored itself."""
    core = Core('a')
    core.step(replace(BACKUP, term=2_000_003))
    assert (core.role, core.state.current_term) == ('leader', 3_000_000)


def test_clock_of_a_restored_cluster_continues_from_the_backup():
    """The time that the node was empty does not count. Otherwise leases would end too early."""
    core = Core('a')
    core.clock.now += 5000
    core.step(BACKUP)
    core.clock.now += 10
    core.propose('x')
    times = [core.state.log.time_at(index) for index in (21, 22, 23)]
    assert times == pytest.approx([7.5, 7.5, 17.5])


def test_backup_is_restored_by_one_write():
    """A crash leaves either an empty node, or the member of the new cluster with all data."""
    core = Core('a', is_disk_slow=True)
    core.persist()  # the identity of the new node
    core.step(BACKUP)
    write = core.write
    assert write is not None
    assert write.hard_state == core.state.hard_state
    assert write.hard_state.is_attached
    assert write.snapshot == core.state.snapshot
    assert (write.first_index, write.log_start, len(write.entries)) == (21, 21, 2)
    assert core.state.commit_index == 20, 'nothing is committed before it is durable'


def test_backup_is_not_restored_on_a_node_with_data():
    """A cluster may have added the node again while the backup was read."""
    core = follower_core([1, 1], term=5)
    with pytest.raises(NodeNotEmpty):
        core.step(BACKUP)
    assert (core.role, core.state.current_term, core.state.snapshot) == ('follower', 5, None)


def test_only_voter_keeps_the_lineage_of_its_cluster():
    """It has every write, so clients may keep their leases."""
    core = Core('a')
    core.step(SoloRequested())
    old = core.state.cluster_id
    core.step(SoloRequested())
    assert core.state.cluster_id != old
    assert lineage_of(core.state.cluster_id) == lineage_of(old)


def test_only_voter_keeps_the_lineage_while_it_has_a_learner():
    """The learner cannot have committed anything without this node."""
    core = follower_core([1, 1], configurations={2: configuration('a', learners='b')})
    core.step(SoloRequested())
    assert core.state.cluster_id.endswith(lineage_of(CLUSTER))


def test_one_of_several_voters_begins_a_new_lineage():
    core = follower_core()
    old = core.state.cluster_id
    core.step(SoloRequested())
    assert not core.state.cluster_id.endswith(lineage_of(old))


def test_last_voter_of_an_unfinished_change_begins_a_new_lineage():
    """Nodes b and c may have overwritten that change, and accepted further writes."""
    core = follower_core([1, 1], configurations={2: configuration('a', outgoing='abc')})
    core.step(SoloRequested())
    assert not core.state.cluster_id.endswith(lineage_of(CLUSTER))


def test_only_voter_that_has_met_a_different_history_begins_a_new_lineage():
    """It runs with a copy from before the cluster grew, so it lacks the later writes."""
    core = leader_core([1], voters='a')
    core.propose('x')
    assert core.ask(append_entries(term=5, prev=(3, 5))) == Refused(Reason.DETACHED)
    core.step(SoloRequested())
    assert not core.state.cluster_id.endswith(lineage_of(CLUSTER))


@pytest.mark.parametrize(
    'members',
    [configuration('abc'), configuration('a', outgoing='abc'), configuration('a', learners='b')],
    ids=['voters', 'outgoing voters', 'learner'],
)
def test_restarted_node_cannot_dissolve_a_cluster_that_has_other_members(members):
    core = follower_core([1], configurations={1: members})
    with pytest.raises(MembershipChangeInProgress):
        core.step(LeaveRequested())
    assert core.role == 'follower'

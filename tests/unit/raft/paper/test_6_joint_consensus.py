"""§6: joint consensus. Both majorities decide until C_new is in force.

`configuration('ade', outgoing='abc')` is C_old,new: C_old is a, b and c, and C_new is a, d and e.
`follower_core([1, 1])` is node a. Its log has two entries of term 1.
"""

import pytest

from consensual.raft.core.events import ReplyReceived, RequestFailed, RequestReceived
from consensual.raft.core.log import Reconfiguration
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    ChangeMembership,
    Inquire,
    InquireReply,
    Reason,
    Refused,
    RequestVote,
    TimeoutNow,
    WriteInProgress,
)
from tests.support.core import Core, follower_core, leader_core, settled_leader
from tests.support.core_cluster import CoreCluster
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    acknowledge,
    address,
    append_entries,
    configuration,
    log_of,
    route,
    vote,
)

JOINT = {2: configuration('ade', outgoing='abc')}
"""C_old,new is the second entry of the log."""


def joint_leader() -> Core:
    """Return core a, which all others elected while C_old,new is in force."""
    core = follower_core([1, 1], configurations=JOINT)
    return core.win('b', 'c', 'd', 'e')


@pytest.mark.parametrize(
    ('voters', 'role'),
    [('b', 'candidate'), ('bc', 'candidate'), ('de', 'candidate'), ('bd', 'leader')],
)
def test_election_needs_both_majorities_while_joint(voters, role):
    """Separate majorities of C_old and C_new are required (§6)."""
    core = follower_core([1, 1], configurations=JOINT).become_candidate()
    for request in core.drain(RequestVote):
        if request.route.receiver in voters:
            core.reply(request, vote(request))
    assert core.role == role


@pytest.mark.parametrize(
    ('followers', 'committed'), [('bc', False), ('de', False), ('cd', True), ('be', True)]
)
def test_commitment_needs_both_majorities_while_joint(followers, committed):
    """Separate majorities of C_old and C_new are required (§6)."""
    core = joint_leader()
    core.acknowledge_all(*followers)
    assert (core.state.commit_index >= 3) is committed


def test_entries_are_sent_to_the_servers_of_both_configurations():
    core = joint_leader()
    receivers = {request.route.receiver for request in core.drain(AppendEntries)}
    assert receivers == set('bcde')


@pytest.mark.parametrize('id_', 'abcde')
def test_any_server_of_either_configuration_may_lead(id_):
    core = follower_core([1, 1], id_=id_, configurations=JOINT)
    core.win(*(set('abcde') - {id_}))
    assert core.state.current_term == 2


def test_change_begins_with_the_joint_configuration():
    """When a change is requested, the leader appends C_old,new (§6)."""
    core = settled_leader()
    core.begin_to_detach('c')
    assert core.entries[-1].payload == Reconfiguration(
        configuration('ab', outgoing='abc'), request='detach', detached=('c',)
    )
    sent = [request for request in core.drain(AppendEntries) if core.entries[-1] in request.entries]
    assert sorted(request.route.receiver for request in sent) == ['b', 'c']


def test_new_configuration_is_appended_when_the_joint_one_is_committed():
    """The leader appends C_new automatically, and not earlier (§6)."""
    core = settled_leader()
    core.begin_to_detach('c')
    assert core.state.configuration == configuration('ab', outgoing='abc')
    request = core.sent(AppendEntries, 'b')  # b replies to this later
    core.acknowledge_all('c')
    assert core.state.configuration.is_joint, 'a and c are not a majority of C_new'
    core.requests.append(request)
    core.acknowledge_all('b')
    assert core.entries[-1].payload == Reconfiguration(
        configuration('ab'), request='detach', detached=('c',)
    )
    assert core.state.commit_index == core.state.log.last_index


def test_configuration_is_in_force_as_soon_as_it_is_appended():
    """A server uses the latest configuration in its log, whether it is committed or not (§6)."""
    core = follower_core([1])
    entries = log_of([1, 1], configurations=JOINT)[1:]
    core.ask(append_entries(term=1, prev=(1, 1), entries=entries))
    assert core.state.commit_index == 0
    assert core.state.configuration == JOINT[2]


def test_truncated_configuration_is_rolled_back():
    """After that, the previous configuration in the log is in force (§6)."""
    core = follower_core([1, 1, 1], configurations=JOINT)
    request = append_entries(term=2, prev=(1, 1), entries=log_of([1, 2])[1:])
    assert core.ask(request).success
    assert core.state.configuration == configuration('abc')
    assert core.win('c').state.current_term == 3, 'only a majority of C_old is needed again'


def test_configuration_is_in_force_after_a_restart():
    """The latest configuration in the log is used (§6)."""
    assert follower_core([1, 1, 1], configurations=JOINT).state.configuration == JOINT[2]


def test_new_leader_completes_the_change_of_an_earlier_leader():
    """It has C_old,new in its log (§6)."""
    cluster = CoreCluster({id_: [1, 1] for id_ in 'abcde'}, voters='abc', configurations=JOINT)
    leader = cluster.elect('d')
    cluster.run(ELECTION_TIMEOUT)
    assert leader.state.configuration == configuration('ade')
    assert leader.entries[-1].payload == Reconfiguration(configuration('ade'), request='change 2')
    assert cluster.roles() == {
        'a': 'follower',
        'b': 'detached',
        'c': 'detached',
        'd': 'leader',
        'e': 'follower',
    }


def test_leader_completes_a_change_only_after_a_commit_in_its_own_term():
    """Thesis §4.1: a new leader completes no change before an entry of its term is committed.

    Until then it does not know whether another configuration is committed.
    """
    joint = configuration('abd', outgoing='abc')
    core = leader_core(
        [1, 1], voters='abcd', configurations={1: configuration('abc'), 2: joint}, commit_index=2
    )
    core.time_out()
    assert (core.terms, core.state.configuration) == ([1, 1, 2], joint)
    core.acknowledge_all('b')
    assert (core.terms, core.state.configuration) == ([1, 1, 2, 2], configuration('abd'))


def test_joint_configuration_is_lost_if_the_next_leader_does_not_have_it():
    """C_old,new was not committed, so C_old stays in force (§6)."""
    cluster = CoreCluster({'a': [1], 'b': [1], 'c': [1]})
    old = cluster.elect('a')
    old.detach('c')
    for request in old.drain(AppendEntries):  # a no-op
        old.reply(request, cluster[request.route.receiver].ask(request))
    assert old.state.configuration.is_joint
    cluster.isolate('a')
    cluster.elect('b')
    cluster.heal()
    cluster.run(2 * ELECTION_TIMEOUT)
    assert {core.state.configuration for core in cluster.cores.values()} == {configuration('abc')}


def test_second_membership_change_is_refused_until_the_first_is_committed():
    """There is one change at a time."""
    core = settled_leader('abcd')
    core.detach('c', request='first')
    before = core.entries
    reply = core.detach('d', request='second')
    assert isinstance(reply, Refused)
    assert (reply.reason, core.entries) == ('MembershipChangeInProgress', before)


def test_membership_change_is_refused_while_the_new_configuration_is_uncommitted():
    """C_new is appended, but may still be rolled back (§6)."""
    core = settled_leader('abcd')
    core.begin_to_detach('d', request='first')
    for request in core.drain(AppendEntries):
        if request.route.receiver != 'd':
            core.reply(request, acknowledge(request))
    assert core.state.configuration == configuration('abc')
    assert core.state.commit_index < core.state.log.last_index
    assert core.detach('c', request='second').reason == 'MembershipChangeInProgress'


@pytest.mark.parametrize(
    ('detached', 'left'),
    [('c', configuration('ab', outgoing='abc', learners='d')), ('d', configuration('abc'))],
)
def test_detachment_does_not_wait_for_learners(detached, left):
    """Learners may need a long time. They stay learners, unless they are detached themselves."""
    core = follower_core([1, 1], configurations={2: configuration('abc', learners='d')})
    core.win('b', 'c')
    core.acknowledge_all('b', 'c')
    core.begin_to_detach(detached, request='second')
    assert core.state.configuration == left


def test_repeated_request_for_a_change_does_not_begin_it_again():
    """Requests are recognised by their name, also after the change is completed.

    By default, `core.detach` always passes the same name.
    """
    core = settled_leader('abcd')
    core.detach('c')
    assert isinstance(core.detach('c'), Accepted)
    core.acknowledge_all('b', 'c', 'd')
    length = len(core.entries)
    assert isinstance(core.detach('c'), Accepted)
    assert len(core.entries) == length


def test_new_leader_refuses_changes_until_its_no_op_is_committed():
    """Until then it may not know that another change is committed (thesis §4.1)."""
    core = leader_core([1], voters='abcd')
    assert core.detach('c') == Refused(Reason.BUSY)
    core.acknowledge_all('b', 'c', 'd')
    assert isinstance(core.detach('c'), Accepted)


def test_new_leader_refuses_changes_even_if_all_earlier_entries_are_committed():
    """Thesis §4.1: a new leader accepts no change before an entry of its own term is committed."""
    core = leader_core([1], commit_index=1)
    for change in (core.attach('d', request='one'), core.detach('c', request='two')):
        assert change == Refused(Reason.BUSY)
    core.acknowledge_all('b')
    assert isinstance(core.detach('c', request='three'), Accepted)


@pytest.mark.parametrize(
    ('ids', 'reason'),
    [('x', 'UnknownMember'), ('abc', 'InvalidParameters'), ('', 'InvalidParameters')],
)
def test_impossible_detachment_is_refused(ids, reason):
    """A non-member, all members or no nodes cannot be detached."""
    core = settled_leader()
    before = core.entries
    assert core.detach(ids).reason == reason
    assert core.entries == before


def test_detachment_that_leaves_no_live_majority_is_refused():
    """§6: a detachment is refused if no majority of the remaining voters answers.

    C_old,new could not be committed, and no other change could begin.
    """
    core = settled_leader()
    core.send_heartbeats(2 * ELECTION_TIMEOUT, 'b')
    last = core.state.log.last_index
    refusal = core.detach('b', request='a live node')
    assert (refusal.reason, core.state.log.last_index) == ('NodeUnreachable', last)
    assert isinstance(core.detach('c', request='a silent node'), Accepted)
    core.acknowledge_all('b')
    assert core.state.configuration == configuration('ab')


def test_live_voter_is_removed_only_when_a_majority_of_the_others_has_a_newer_entry():
    """§6: if c had just crashed, C_old,new could not be committed without b."""
    core = settled_leader()
    core.detach('b')
    core.acknowledge_all('b')
    assert core.state.configuration == configuration('abc')
    core.acknowledge_all('c')
    assert core.state.configuration == configuration('ac')


def test_caller_does_not_look_for_the_outcome_before_the_change_has_begun():
    """A node that the founding of a cluster waits for is in no configuration before it, either."""
    core = settled_leader()
    assert core.detach('b').index > core.state.latest_configuration.index


def test_live_voter_is_not_removed_if_another_one_has_just_crashed():
    """§6: c led and crashed, and b elected a. Without b, a could not commit C_old,new."""
    core = follower_core([1]).win('b')
    core.acknowledge_all('b')
    assert isinstance(core.detach('b'), Accepted)
    core.send_heartbeats(2 * ELECTION_TIMEOUT, 'b')
    assert core.detach('b').reason == 'NodeUnreachable'
    assert core.state.configuration == configuration('abc')


def test_detachment_fails_if_the_others_do_not_catch_up_in_time():
    """Node c replies, but it lacks entries. No other change can begin until a gives up."""
    core = settled_leader()
    request = ChangeMembership(core.to_itself(), request='detach', detach=['b'], timeout=1.0)
    assert isinstance(core.ask(request), Accepted)
    for _ in range(10):
        core.time_out()
        core.acknowledge_all('b')
        for message in core.drain(AppendEntries, 'c'):
            route = message.route.reply_route()
            core.reply(message, WriteInProgress(route, message.number, durable_index=0))
    assert core.ask(request).reason == 'NodeUnreachable'
    assert core.state.configuration == configuration('abc')


def test_attaching_a_member_is_refused():
    core = settled_leader()
    assert core.attach('b').reason == 'AlreadyMember'


def test_follower_refuses_membership_changes_and_names_the_leader():
    core = follower_core([1])
    core.ask(append_entries(term=1, prev=(1, 1)))
    assert core.detach('c') == Refused(Reason.NOT_LEADER, 'b')


def test_change_without_a_request_name_is_refused():
    """It could not be recognised when it is requested again."""
    core = settled_leader()
    reply = core.ask(ChangeMembership(core.to_itself(), request='', attach=[address('d')]))
    assert isinstance(reply, Refused)


def test_several_nodes_join_or_leave_in_one_change():
    """Any change takes one joint step (§6)."""
    cluster = CoreCluster({id_: [1] for id_ in 'abcde'})
    leader = cluster.elect('a')
    leader.detach('bcde')
    cluster.settle()
    assert leader.state.configuration == configuration('a')
    assert [core.role for core in cluster.cores.values()] == ['leader'] + ['detached'] * 4
    cluster.add('xyz')
    assert isinstance(leader.attach('xyz'), Accepted)
    cluster.run(4 * ELECTION_TIMEOUT)
    assert sorted(cluster.voters('z')) == list('axyz')
    assert {cluster[id_].state.leader for id_ in 'axyz'} == {'a'}


# Changes that overlap.


def test_learner_is_not_added_in_the_step_that_begins_a_detachment():
    """That configuration would end joint consensus before C_old,new is committed (§6)."""
    core = settled_leader()
    core.attach('d')
    core.detach('c')
    to_b = core.sent(AppendEntries, 'b')
    empty = InquireReply(route('d', 'a'), is_empty=True)
    core.step(ReplyReceived(to_b, acknowledge(to_b)), ReplyReceived(core.sent(Inquire, 'd'), empty))
    assert core.state.configuration == configuration('ab', outgoing='abc')


def test_change_is_refused_between_the_joint_configuration_and_the_new_one():
    """C_old,new is committed, but C_new has had to wait for a transfer, which now fails."""
    core = settled_leader('abcd')
    core.begin_to_detach('d')
    core.transfer('b')
    core.send_heartbeats(ELECTION_TIMEOUT / 2, 'b')
    core.acknowledge_all('c')
    second = ChangeMembership(core.to_itself(), 'second', detach=['c'])
    core.step(RequestFailed(core.sent(TimeoutNow, 'b')), RequestReceived(0, second))
    assert core.answers[0].reason == 'MembershipChangeInProgress'

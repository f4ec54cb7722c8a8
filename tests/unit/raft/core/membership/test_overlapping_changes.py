"""Membership changes and upgrades that overlap enter the log one by one (docs/design.md §4)."""

from msgspec.structs import replace

from consensual.raft.core.events import (
    DeadlineReached,
    MemberProgram,
    ProgramsReported,
    ReplyReceived,
    RequestFailed,
)
from consensual.raft.core.log import Entry, Founding, Reconfiguration
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    ChangeMembership,
    Inquire,
    InquireReply,
    Reason,
    Refused,
    TimeoutNow,
)
from consensual.raft.core.versions import Program
from tests.support.core import Core, leader_core, settled_leader
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    SETTINGS,
    acknowledge,
    address,
    configuration,
    route,
    stored,
)


def test_pending_attachment_and_detachment_of_another_node_both_succeed():
    core = settled_leader()
    core.attach('d')
    assert isinstance(core.detach('c'), Accepted)
    core.acknowledge_all('b', 'c')
    core.answer_inquire('d')
    core.acknowledge_all('b', 'd')
    assert core.state.configuration == configuration('abd')


def test_retry_of_an_attachment_sets_no_deadline_for_other_learners():
    """The call that attached d has no timeout."""
    core = leader_core([1, 1], configurations={2: configuration('abc', learners='d')})
    core.acknowledge_all('b', 'c')
    request = ChangeMembership(core.to_itself(), 'e', attach=[address('e')], timeout=HEARTBEAT)
    core.ask(request)
    core.answer_inquire('e')
    core.ask(request)
    core.send_heartbeats(2 * HEARTBEAT, 'b', 'c')
    assert core.state.configuration == configuration('abc', learners='d')


def test_caller_of_a_completed_change_does_not_wait_for_the_next_one():
    """The reply to its retry names an index that is committed."""
    core = settled_leader('abcd')
    core.detach('d', request='first')
    core.acknowledge_all(*'bcd')
    core.detach('c', request='second')
    assert core.detach('d', request='first').index <= core.state.commit_index


def test_member_is_not_readmitted_in_the_step_that_marks_the_cluster_as_bootstrapped():
    """A configuration is appended only once its predecessor is committed (§6)."""
    change = Reconfiguration(
        configuration('abcde'), founding=Founding(tuple(map(address, 'abcde')))
    )
    core = Core('a', replace(stored('a'), entries=[Entry(1, 0.0, change)]))
    core.clock.now += 2 * ELECTION_TIMEOUT
    core.win('b', 'c').acknowledge_all(*'bcd')
    to_e = core.sent(AppendEntries, 'e')
    core.clock.now += HEARTBEAT
    core.step(DeadlineReached())
    core.reply(core.sent(AppendEntries, 'c'), Refused(Reason.INCARNATION, 'c2'))
    core.send_heartbeats(HEARTBEAT, 'b', 'd')
    empty = InquireReply(replace(route('c', 'a'), sender_incarnation='c2'), is_empty=True)
    core.step(ReplyReceived(to_e, acknowledge(to_e)), ReplyReceived(core.sent(Inquire, 'c'), empty))
    assert core.entries[-1].payload.founding.is_founded
    assert core.state.configuration == configuration('abcde')


# The activation of a version is a change, too (docs/design.md §4).

UPGRADED = replace(SETTINGS, program=Program())


def upgraded_members(core: Core) -> ProgramsReported:
    """Return the event that all members have long been running a later version."""
    report = MemberProgram(Program())
    reports = {member.incarnation: report for member in core.state.configuration.members}
    return ProgramsReported(core.state.latest_configuration.index, reports)


def test_no_version_is_activated_before_the_leader_has_committed_in_its_term():
    """Another log may have an uncommitted change of an earlier leader (§6)."""
    core = leader_core([1], commit_index=1, settings=UPGRADED)
    before = core.entries
    core.step(upgraded_members(core))
    assert core.entries == before


def test_no_version_is_activated_while_a_configuration_is_uncommitted():
    core = leader_core([1], settings=UPGRADED)
    core.acknowledge_all('b', 'c')
    core.attach('d')
    core.answer_inquire('d')
    before = core.entries
    core.step(upgraded_members(core))
    assert core.entries == before


def test_no_version_is_activated_between_the_joint_configuration_and_the_new_one():
    """C_old,new is committed, but C_new has had to wait for a transfer, which now fails."""
    core = leader_core([1], voters='abcd', settings=UPGRADED)
    core.acknowledge_all(*'bcd')
    core.begin_to_detach('d')
    core.transfer('b')
    core.send_heartbeats(ELECTION_TIMEOUT / 2, 'b')
    core.acknowledge_all('c')
    core.step(RequestFailed(core.sent(TimeoutNow, 'b')), upgraded_members(core))
    assert core.entries[-1].payload == Reconfiguration(
        configuration('abc'), request='detach', detached=('d',)
    )


def test_automatic_upgrade_delays_a_change_only_until_it_is_committed():
    """The caller retries after `BUSY`, so it gets no error for a change that nobody requested."""
    core = leader_core([1], settings=UPGRADED)
    core.acknowledge_all('b', 'c')
    core.step(upgraded_members(core))
    assert core.attach('d') == Refused(Reason.BUSY)
    core.acknowledge_all('b', 'c')
    assert isinstance(core.attach('d'), Accepted)


def test_pending_upgrade_lets_another_change_pass_and_stays_accepted():
    core = leader_core([1], settings=UPGRADED)
    core.acknowledge_all('b', 'c')
    upgrade = ChangeMembership(core.to_itself(), 'activate', program=Program())
    core.ask(upgrade)
    core.detach('c')
    assert isinstance(core.ask(upgrade), Accepted)
    core.acknowledge_all('b', 'c')
    assert core.state.configuration == configuration('ab')


def test_upgrade_is_not_refused_because_replies_of_the_voters_are_late():
    """Unlike a detachment, it cannot cost the cluster its majority, so it can wait for them."""
    core = leader_core([1], settings=UPGRADED)
    core.acknowledge_all('b', 'c')
    core.send_heartbeats(ELECTION_TIMEOUT - HEARTBEAT)
    core.clock.now += 1.5 * HEARTBEAT
    upgrade = ChangeMembership(core.to_itself(), 'activate', program=Program())
    assert isinstance(core.ask(upgrade), Accepted)


# A removal that has had to wait names the incarnations that its caller meant (docs/design.md §4).


def removal_of(id_: str, incarnation: str) -> ChangeMembership:
    """Return the request of a caller on node a to remove only that incarnation of a node."""
    return ChangeMembership(route('a', 'a'), 'detach', detach=[id_], incarnations=[incarnation])


def test_delayed_removal_spares_a_member_that_has_replaced_the_node():
    assert settled_leader().ask(removal_of('c', 'c0')).reason == 'UnknownMember'


def test_delayed_removal_spares_a_new_node_that_replies_in_place_of_the_member():
    core = settled_leader()
    core.time_out()
    core.reply(core.sent(AppendEntries, 'c'), Refused(Reason.INCARNATION, 'c2'))
    assert core.ask(removal_of('c', 'c1')).reason == 'UnknownMember'


def test_delayed_removal_spares_a_new_node_that_is_being_readmitted():
    core = settled_leader()
    core.time_out()
    core.reply(core.sent(AppendEntries, 'c'), Refused(Reason.INCARNATION, 'c2'))
    core.send_heartbeats(HEARTBEAT, 'b')
    assert core.sent(Inquire, 'c').incarnation_to_replace == 'c2'
    assert core.ask(removal_of('c', 'c1')).reason == 'UnknownMember'


def test_delayed_removal_is_accepted_while_another_member_is_being_readmitted():
    core = settled_leader('abcd')
    core.time_out()
    core.reply(core.sent(AppendEntries, 'c'), Refused(Reason.INCARNATION, 'c2'))
    core.send_heartbeats(HEARTBEAT, 'b', 'd')
    assert core.sent(Inquire, 'c').incarnation_to_replace == 'c2'
    assert isinstance(core.ask(removal_of('d', 'd1')), Accepted)

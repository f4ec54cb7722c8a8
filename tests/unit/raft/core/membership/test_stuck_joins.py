"""A node that cannot join learns why from the replies to its own requests (docs/design.md §4).

The voters are a, b and c, and x is a new node.
"""

import pytest
from msgspec.structs import replace

from consensual.raft.core.bootstrap import find_obstacles
from consensual.raft.core.effects import HardState, Stored
from consensual.raft.core.events import DeadlineReached, RequestFailed
from consensual.raft.core.joint import FAILURE_LIMIT
from consensual.raft.core.learners import FAILED_JOIN_LIFETIME
from consensual.raft.core.messages import (
    Accepted,
    AppendEntries,
    ChangeMembership,
    Discover,
    DiscoverReply,
    Inquire,
    Reason,
    Refused,
    Reply,
)
from tests.support.core import Core, settled_leader
from tests.support.core_values import (
    CLUSTER,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    SETTINGS,
    address,
    configuration,
    route,
)

# What the leader replies.


def ask_to_join(core: Core, id_: str, round_: int = 1) -> Reply | None:
    """Send the request of a node whose incarnation is not a member's."""
    sender = replace(route(id_, 'a'), sender_incarnation='new')
    return core.ask(ChangeMembership(sender, f'{id_} in round {round_}', [address(id_)]))


def fail_to_join(core: Core, id_: str) -> None:
    """Let a node ask to join, although its URL leads to a stranger."""
    ask_to_join(core, id_, round_=0)
    core.reply(core.sent(Inquire, id_), Refused(Reason.MISROUTED, 'stranger'))


def is_told(reply: Reply | None, cause: str) -> bool:
    """Return whether the reply names the cause, in a form that earlier releases show, too."""
    return isinstance(reply, Refused) and reply.reason == 'NotInUse' and cause in reply.detail


def test_node_gets_the_error_of_its_last_attempt_while_the_next_one_runs():
    core = settled_leader()
    fail_to_join(core, 'x')
    assert is_told(ask_to_join(core, 'x'), 'stranger')
    core.answer_inquire('x')
    assert core.state.configuration == configuration('abc', learners='x')


def test_error_is_not_reported_again_after_the_node_has_joined():
    core = settled_leader()
    fail_to_join(core, 'x')
    ask_to_join(core, 'x')
    core.answer_inquire('x')
    core.acknowledge_all(*'bcx')
    assert ask_to_join(core, 'x', round_=2).reason == 'AlreadyMember'


def test_error_is_kept_while_the_leader_is_too_busy_for_another_attempt():
    core = settled_leader()
    fail_to_join(core, 'x')
    core.detach('c')
    assert ask_to_join(core, 'x').reason == 'MembershipChangeInProgress'
    core.acknowledge_all('b', 'c')
    assert is_told(ask_to_join(core, 'x', round_=2), 'stranger')


def test_error_of_an_earlier_join_does_not_fail_a_change_that_the_member_requests():
    """The change has started, so its caller must not be told that it was refused."""
    core = settled_leader()
    fail_to_join(core, 'x')
    assert isinstance(core.attach('x'), Accepted)
    core.answer_inquire('x')
    core.acknowledge_all(*'bcx')
    assert isinstance(core.ask(ChangeMembership(route('x', 'a'), 'c', detach=['c'])), Accepted)


def test_leader_keeps_only_the_latest_errors_of_joins_and_loses_none_of_an_operator():
    core = settled_leader()
    core.attach('d')
    core.answer_inquire('d', is_empty=False)
    for number in range(FAILURE_LIMIT + 1):
        fail_to_join(core, f'x{number}')
    assert isinstance(ask_to_join(core, 'x0'), Accepted)
    assert is_told(ask_to_join(core, 'x1'), 'stranger')
    assert core.attach('d').reason == 'NodeNotEmpty'


def test_old_error_is_not_reported():
    core = settled_leader()
    fail_to_join(core, 'x')
    core.send_heartbeats((FAILED_JOIN_LIFETIME + 1) * ELECTION_TIMEOUT, 'b', 'c')
    assert isinstance(ask_to_join(core, 'x'), Accepted)


def is_called_unreachable(core: Core, id_: str) -> bool:
    """Let a member without data ask twice; return whether the leader reports a failure."""
    return any(is_told(ask_to_join(core, id_, round_), 'last attempt') for round_ in (1, 2))


def test_member_that_lost_its_data_is_told_once_its_address_has_been_silent_for_a_while():
    core = settled_leader()
    core.time_out()
    core.step(RequestFailed(core.sent(AppendEntries, 'c'), 'no route'))
    assert not is_called_unreachable(core, 'c')
    core.send_heartbeats(ELECTION_TIMEOUT, 'b')
    assert ask_to_join(core, 'c').reason == 'AlreadyMember'  # it may have only just started
    assert is_told(ask_to_join(core, 'c', round_=2), 'no route')


def test_member_that_replies_before_its_second_request_is_told_of_no_failure():
    core = settled_leader()
    core.send_heartbeats(2 * ELECTION_TIMEOUT, 'b')
    ask_to_join(core, 'c')
    core.reply(core.drain(AppendEntries, 'c')[-1], Refused(Reason.INCARNATION, 'new'))
    assert ask_to_join(core, 'c', round_=2).reason == 'AlreadyMember'


def test_member_is_not_called_unreachable_before_or_during_its_readmission():
    core = settled_leader()
    core.send_heartbeats(2 * ELECTION_TIMEOUT, 'b')
    core.clock.now += HEARTBEAT / 2
    core.reply(core.drain(AppendEntries, 'c')[-1], Refused(Reason.INCARNATION, 'new'))
    assert core.drain(Inquire) == []
    assert not is_called_unreachable(core, 'c')
    core.send_heartbeats(HEARTBEAT, 'b')
    assert core.drain(Inquire)
    assert not is_called_unreachable(core, 'c')


def test_member_is_not_called_unreachable_while_its_replacement_is_a_new_learner():
    core = settled_leader()
    core.send_heartbeats(2 * ELECTION_TIMEOUT, 'b')
    core.reply(core.drain(AppendEntries, 'c')[-1], Refused(Reason.INCARNATION, 'c2'))
    core.send_heartbeats(HEARTBEAT, 'b')
    core.answer_inquire('c', life=2)
    core.acknowledge_all('b')
    assert not is_called_unreachable(core, 'c')


# What the node shows.

FAILURE = Refused('NotInUse', 'no route', failed_join='NodeUnreachable')


def stuck_node(*, is_replica: bool = False) -> Core:
    """Return node x, which lists a as its peer, and has been told why it cannot join."""
    settings = replace(SETTINGS, peers=(address('a'), address('x')), is_replica=is_replica)
    core = Core('x', Stored(HardState('x1')), settings=settings)
    core.step(DeadlineReached())
    assert obstacle_after(core, FAILURE) == FAILURE.detail
    return core


def obstacle_after(core: Core, reply: Reply) -> str:
    """Complete a round in which the request to join gets this reply; return what x waits for."""
    found = DiscoverReply(route('a', 'x'), CLUSTER, is_member=True, is_founded=True)
    core.reply(core.drain(Discover, 'a')[-1], found)
    core.reply(core.sent(ChangeMembership, 'a'), reply)
    core.clock.now += ELECTION_TIMEOUT
    core.step(DeadlineReached())
    [obstacle] = find_obstacles(core.state)
    return obstacle


def test_node_shows_the_cause_for_a_limited_time_after_each_report():
    core = stuck_node()
    busy = Refused('MembershipChangeInProgress', 'busy')
    for _ in range(2):
        shown = [obstacle_after(core, busy) for _ in range(FAILED_JOIN_LIFETIME + 1)]
        assert {*shown[:-2]} == {FAILURE.detail}
        assert shown[-1] not in (FAILURE.detail, busy.detail)
        obstacle_after(core, FAILURE)


def test_detachment_by_an_operator_replaces_the_cause():
    assert obstacle_after(stuck_node(), Refused('NotMember', 'detached')) == 'detached'


def test_cause_replaces_an_earlier_delay():
    core = stuck_node(is_replica=True)
    obstacle_after(core, Refused('TooLarge', 'earlier'))
    assert obstacle_after(core, FAILURE) == FAILURE.detail


@pytest.mark.parametrize(
    ('options', 'named'), [({'expected_voters': 3}, 'bc'), ({'is_replica': True}, 'bcd')]
)
def test_node_that_cannot_bootstrap_also_names_the_peers_that_it_cannot_reach(options, named):
    """Node a replies, b is cut off, and c has a wrong URL. Nothing is known of d yet."""
    core = Core('x', settings=replace(SETTINGS, peers=tuple(map(address, 'abcdx')), **options))
    core.step(DeadlineReached())
    core.reply(core.sent(Discover, 'a'), DiscoverReply(route('a', 'x')))
    core.step(RequestFailed(core.sent(Discover, 'b'), 'no route'))
    core.reply(core.sent(Discover, 'c'), Refused(Reason.MISROUTED, 'stranger'))
    core.clock.now += ELECTION_TIMEOUT
    core.step(DeadlineReached())
    _, *obstacles = find_obstacles(core.state)
    assert all(id_ in text.split() for id_, text in zip(named, obstacles, strict=True))

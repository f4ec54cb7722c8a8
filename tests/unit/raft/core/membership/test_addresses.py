"""A member that runs under another URL than the log has for it (design §4).

Each core here runs as `memory://a`. Its configurations have `memory://a/old`.
"""

import pytest
from msgspec.structs import replace

from consensual.raft.core.addresses import WARNING_ROUND
from consensual.raft.core.configuration import Configuration
from consensual.raft.core.events import DeadlineReached, SoloRequested
from consensual.raft.core.messages import Discover, ReadIndex, RequestPreVote, RequestVote
from tests.support.core import Core, follower_core
from tests.support.core_values import (
    append_entries,
    configuration,
    log_of,
    member,
    request_pre_vote,
    route,
    vote,
)

STORED = replace(member('a'), url='memory://a/old')


def voters_with(others: str) -> Configuration:
    return Configuration((STORED, *map(member, others)))


def moved_core(others: str = 'bc') -> Core:
    return follower_core(configurations={1: voters_with(others)})


def begin_round(core: Core) -> None:
    """Let the core reach its election deadline once."""
    core.clock.now = core.deadline
    core.step(DeadlineReached())


def request_and_get_pre_votes(core: Core) -> list[str]:
    """Let the core time out; return the nodes that it has asked."""
    begin_round(core)
    requests = core.drain(RequestPreVote)
    for request in requests:
        core.reply(request, vote(request))
    return [request.route.receiver for request in requests]


def test_node_that_no_member_has_reached_does_not_campaign():
    core = moved_core()
    assert request_and_get_pre_votes(core) == ['b', 'c']  # which shows that they are reached
    assert (core.role, core.state.current_term, core.drain(RequestVote)) == ('follower', 1, [])


@pytest.mark.parametrize(
    'message', [append_entries(term=1, prev=(1, 1)), request_pre_vote(term=2, last=(1, 1))]
)
def test_node_that_a_member_has_reached_leads_and_counts_itself(message):
    core = moved_core()
    core.call(message)
    core.win('b').acknowledge_all('b')
    assert (core.role, core.state.commit_index) == ('leader', 2)
    assert {peer.member.id for peer in core.leader.peers.values()} == {'b', 'c'}
    assert core.state.configuration == voters_with('bc')


@pytest.mark.parametrize(
    'message',
    [
        ReadIndex(route('a', 'a')),
        Discover(route('x', 'a')),
        Discover(replace(route('b', 'a'), sender_incarnation='b2')),
    ],
    ids=['itself', 'new node', 'member that has lost its data'],
)
def test_only_another_member_shows_that_the_stored_url_works(message):
    core = moved_core()
    core.call(message)
    request_and_get_pre_votes(core)
    assert core.role == 'follower'


def test_only_voter_campaigns_without_being_reached_and_warns():
    core = moved_core('')
    core.time_out()
    assert core.role == 'leader'
    assert 'at memory://a, but the cluster has stored its URL as memory://a/old' in core.notices[0]


def test_node_warns_once_when_the_others_have_had_time_to_reach_it():
    core = moved_core()
    counts = []
    for _ in range(WARNING_ROUND + 2):
        begin_round(core)
        counts.append(len(core.notices))
    assert counts == [0] * (WARNING_ROUND - 1) + [1, 1, 1]
    assert 'at memory://a, but the cluster has stored its URL as memory://a/old' in core.notices[0]


def test_removed_voter_detaches_and_keeps_its_data():
    core = moved_core()
    log = log_of([1, 1], configurations={1: voters_with('bc'), 2: configuration('bc')})
    core.call(append_entries(term=1, prev=(1, 1), entries=log[1:], commit=2))
    assert (core.role, core.resets, core.entries) == ('detached', 0, log)


def test_solo_stores_the_present_url():
    core = moved_core()
    core.step(SoloRequested())
    assert core.state.configuration == configuration('a')
    assert (core.role, core.state.commit_index) == ('leader', 3)


def test_node_leads_again_after_solo_and_a_restart():
    """Its log now has both URLs, and it does not know yet that the second one is committed."""
    core = moved_core()
    core.step(SoloRequested())
    restarted = Core('a', core.disk)
    restarted.time_out()
    assert (restarted.role, restarted.state.commit_index) == ('leader', 4)
    assert not [text for text in restarted.notices if 'has stored' in text]

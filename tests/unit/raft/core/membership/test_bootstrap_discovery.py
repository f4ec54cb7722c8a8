"""Discovery: what one node tells its peers, and concludes from their replies (docs/design.md §4).

Node a has the smallest id, so it is the one that may bootstrap a cluster.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from consensual.raft.core.bootstrap import find_obstacles, is_discovering
from consensual.raft.core.configuration import Configuration
from consensual.raft.core.effects import HardState, Stored
from consensual.raft.core.events import (
    DeadlineReached,
    LeaveRequested,
    PeerFileChecked,
    PeersFound,
    ResetRequested,
    RestoreRequested,
    SoloRequested,
)
from consensual.raft.core.log import Entry, Founding, Reconfiguration
from consensual.raft.core.membership import peer_urls
from consensual.raft.core.messages import (
    ChangeMembership,
    Discover,
    DiscoverReply,
    Inquire,
    Reason,
    Refused,
    Route,
)
from consensual.raft.core.state import PeerFile
from consensual.raft.core.versions import Program
from tests.support.core import Core, follower_core, settled_leader
from tests.support.core_values import (
    ATTACH_TIMEOUT,
    CLUSTER,
    ELECTION_TIMEOUT,
    HEARTBEAT,
    SETTINGS,
    address,
    append_entries,
    configuration,
    log_of,
    member,
    route,
    stored,
)

ABC = tuple(map(address, 'abc'))
FILES = PeerFile('b', 'b.db'), PeerFile('c', 'c.db')
QUESTION = Discover(Route('', 'd', 'd1', 'a', ''))


def empty_node(peers: str = 'abc', **options: Any) -> Core:
    """Return the empty node a, which has just asked its peers. `options` are its settings."""
    settings = replace(SETTINGS, peers=tuple(map(address, peers)), **options)
    core = Core('a', Stored(HardState('a1')), settings=settings)
    core.state.discovery.is_listening = False  # the data only fixes a new node's incarnation
    core.step(DeadlineReached())
    return core


def forming_member(members: Configuration) -> Core:
    """Return node a, restarted without a list while a, b and c are forming a cluster."""
    entry = Entry(1, 0.0, Reconfiguration(members, founding=Founding(ABC)))
    core = Core('a', replace(stored('a', voted_for='b'), entries=[entry]))
    core.step(DeadlineReached())
    return core


def forming_leader(members: Configuration) -> Core:
    """Return such a node as the leader. No other node has acknowledged anything yet."""
    core = forming_member(members)
    core.clock.now += 2 * ELECTION_TIMEOUT
    return core.win('b')


def next_round(core: Core) -> None:
    """Lose the unanswered requests, and let the node ask again."""
    core.drain()
    core.clock.now += ELECTION_TIMEOUT
    core.step(DeadlineReached())


def answer(core: Core, ids: str, life: int = 1, **fields: Any) -> None:
    """Let these nodes answer Discover. `life` is the number of their incarnations."""
    for id_ in ids:
        request = core.drain(Discover, id_)[0]
        back = replace(request.route.reply_route(), sender_incarnation=f'{id_}{life}')
        core.reply(request, DiscoverReply(back, **fields))


def answer_as_member(core: Core, ids: str, cluster_id: str = CLUSTER, **fields: Any) -> None:
    """Let these nodes answer that they are members of a bootstrapped cluster."""
    answer(core, ids, cluster_id=cluster_id, is_member=True, is_founded=True, **fields)


def asked_to_join(core: Core) -> set[str]:
    """Return the nodes that this node has asked to add it."""
    return {request.route.receiver for request in core.drain(ChangeMembership)}


def store_mark(core: Core) -> None:
    """Let the leader b send the configuration that marks the cluster as bootstrapped."""
    change = Reconfiguration(configuration('abc'), founding=Founding(ABC, is_founded=True))
    core.call(append_entries(term=1, prev=(1, 1), entries=[Entry(1, 0.0, change)]))


# A node without a cluster.


def test_node_keeps_discovering_while_its_lookup_finds_nobody():
    """Its callers then wait for the cluster, instead of failing with `NotMember`."""
    assert is_discovering(empty_node('', finds_peers=True).state)


def queries_after_question(core: Core, sender: str) -> list[str]:
    """Let that node query this one. Return the nodes that this one queries in response."""
    core.drain()
    core.call(Discover(Route('', sender, f'{sender}1', 'a', '')))
    return [request.route.receiver for request in core.drain(Discover)]


def test_peer_that_starts_late_is_queried_again_once_in_each_round():
    """Without a limit, two nodes whose replies are lost would query each other for ever."""
    core = empty_node()
    assert [queries_after_question(core, name) for name in 'bbc'] == [['b'], [], ['c']]
    next_round(core)
    assert queries_after_question(core, 'b') == ['b']


def test_only_an_empty_node_queries_again_and_only_a_listed_peer_without_a_reply():
    core = empty_node()
    answer(core, 'b', peers=[*'abc'])
    assert [queries_after_question(core, name) for name in 'bd'] == [[], []]
    assert queries_after_question(forming_member(configuration('abc')), 'b') == []


def test_node_queries_nobody_before_its_first_round_or_after_it_has_stopped_discovering():
    core = Core('a', Stored(HardState('a1')), settings=replace(SETTINGS, peers=ABC))
    assert queries_after_question(core, 'b') == []
    core = empty_node()
    core.step(SoloRequested())
    core.step(LeaveRequested())
    assert queries_after_question(core, 'b') == []


def test_detached_node_with_data_founds_no_cluster():
    core = follower_core(voters='a', settings=replace(SETTINGS, peers=(address('a'),)))
    core.step(LeaveRequested())
    next_round(core)
    assert core.role == 'detached'


def test_node_that_an_operator_has_reset_ignores_later_lookups():
    core = empty_node(finds_peers=True)
    core.step(ResetRequested(), PeersFound(ABC))
    next_round(core)
    assert core.requests == []


@pytest.mark.parametrize('is_late', [False, True])
def test_node_does_not_join_the_cluster_of_a_peer_that_has_left_its_list(is_late):
    core = empty_node(finds_peers=True)
    if not is_late:
        answer_as_member(core, 'c')
    core.step(PeersFound(tuple(map(address, 'abd'))))
    if is_late:
        answer_as_member(core, 'c')
    answer(core, 'b', peers=[*'abd'])
    assert asked_to_join(core) == set()


def test_reply_of_an_earlier_round_founds_no_cluster():
    """Node b was empty then, but may have data by now."""
    core = empty_node()
    answer(core, 'b', peers=[*'abc'])
    next_round(core)
    answer(core, 'c', peers=[*'abc'])
    assert core.role == 'detached'
    answer(core, 'b', peers=[*'abc'])
    assert core.role == 'leader'


def test_reply_to_an_earlier_incarnation_founds_no_cluster():
    """Since its reply, b has become a leader, and has tried twice to add this node."""
    core = empty_node('ab')
    core.ask(Inquire(route('b', 'a'), 'attach', previous_incarnations=['a1']))
    answer(core, 'b', peers=[*'ab'])
    assert core.role == 'detached'


def test_node_joins_a_cluster_although_one_peer_is_silent():
    core = empty_node()
    answer_as_member(core, 'b')
    next_round(core)
    assert asked_to_join(core) == {'b'}


def test_node_asks_an_unlisted_leader_although_one_member_names_a_former_leader():
    core = empty_node()
    answer_as_member(core, 'b', leader=member('c'))
    answer_as_member(core, 'c', leader=member('d'))
    assert asked_to_join(core) == {*'bcd'}


def test_no_cluster_is_founded_until_the_file_of_every_peer_is_checked():
    """The nodes may have swapped their addresses, and only look empty."""
    core = empty_node(peer_files=FILES)
    answer(core, 'bc', peers=[*'abc'])
    core.step(PeerFileChecked('b', is_stray=False))
    assert core.role == 'detached'
    core.step(PeerFileChecked('c', is_stray=False))
    assert core.role == 'leader'


def test_stray_file_keeps_both_this_node_and_its_peers_from_founding_a_cluster():
    core = empty_node(peer_files=FILES[:1])
    answer(core, 'bc', peers=[*'abc'])
    core.step(PeerFileChecked('b', is_stray=True))
    assert (core.role, core.ask(QUESTION).peers) == ('detached', [])


def test_repeated_check_of_a_file_founds_no_second_cluster():
    core = empty_node(peer_files=FILES[:1])
    answer(core, 'bc', peers=[*'abc'])
    core.step(PeerFileChecked('b', is_stray=False))
    before = core.disk
    core.step(PeerFileChecked('b', is_stray=False))
    assert (core.role, core.disk) == ('leader', before)


def test_single_node_with_a_slow_disk_founds_only_one_cluster():
    core = Core('a', settings=replace(SETTINGS, peers=(address('a'),)), is_disk_slow=True)
    next_round(core)
    before = core.entries
    next_round(core)
    assert (core.role, core.entries) == ('leader', before)


def test_replica_that_is_restarted_as_a_voter_takes_part_in_the_founding():
    core = empty_node()
    answer(core, 'c', is_replica=True, peers=[*'ab'])
    next_round(core)
    answer(core, 'bc', peers=[*'abc'])
    assert core.role == 'leader'
    assert core.entries[0].payload.founding == Founding(ABC)


def test_version_of_a_replica_does_not_prevent_the_founding():
    own = Program(changes=('fee',))
    core = empty_node('ab', program=own)
    answer(core, 'b', is_replica=True, peers=['a'], program=Program(changes=('tax',)))
    assert core.role == 'leader'
    assert core.entries[0].payload.program.changes == own.changes


def test_node_founds_no_empty_cluster_if_a_dropped_replica_has_data():
    core = empty_node('ab')
    answer(core, 'b', cluster_id=CLUSTER, is_founded=True, is_replica=True, peers=['a'])
    assert core.role == 'detached'


def test_node_founds_no_empty_cluster_if_a_peer_has_a_backup():
    core = empty_node('ab')
    answer(core, 'b', peers=[*'ab'], has_backup=True)
    assert core.role == 'detached'


@pytest.mark.parametrize(('saved', 'expected'), [(Program(3), Program(3)), (None, Program())])
def test_cluster_that_is_founded_from_a_backup_begins_with_its_version_if_any(saved, expected):
    core = empty_node('ab', has_backup=True, program=Program())
    answer(core, 'b', peers=[*'ab'], has_backup=True, program=Program())
    core.step(RestoreRequested(5, 2, 1.0, b'', 0, saved, is_bootstrap=True))
    assert core.state.latest_configuration.change.program == expected


def test_empty_one_of_two_nodes_waits_and_advises_solo_on_the_node_with_data():
    """On the empty node, `solo` would start a cluster without the data."""
    core = empty_node('ab')
    answer(core, 'b', cluster_id=CLUSTER, is_founded=True)
    next_round(core)
    assert core.role == 'detached'
    assert 'solo(force=True) on memory://b' in find_obstacles(core.state)[0]


def test_new_node_can_reach_a_leader_that_is_not_among_its_peers():
    """Only the leader can add it. The driver sends to no node that `peer_urls` lacks."""
    core = Core('d', settings=replace(SETTINGS, peers=(address('b'), address('d'))))
    core.step(DeadlineReached())
    peer = follower_core([1], id_='b')
    peer.ask(append_entries('b', sender='a', term=1, prev=(1, 1), commit=1))
    request = core.sent(Discover, 'b')
    core.reply(request, peer.ask(request))
    assert peer_urls(core.state)['a'] == address('a').url


# A member of a cluster that is still forming.


def test_forming_member_asks_the_other_members_and_the_missing_nodes():
    core = forming_member(configuration('b', learners='a'))
    assert {request.route.receiver for request in core.drain(Discover)} == {*'bc'}


@pytest.mark.parametrize(
    ('cluster_id', 'is_member', 'is_founded', 'resets'),
    [
        ('larger', True, True, 1),
        ('a smaller', True, False, 1),
        ('larger', True, False, 0),
        ('a smaller', False, True, 0),
    ],
)
def test_forming_cluster_yields_only_to_a_bootstrapped_one_or_to_a_smaller_id(
    cluster_id, is_member, is_founded, resets
):
    """The missing node c must be a member of that cluster, and not merely have its data."""
    core = forming_member(configuration('a'))
    answer(core, 'c', cluster_id=cluster_id, is_member=is_member, is_founded=is_founded)
    assert core.resets == resets


def test_forming_member_keeps_its_data_if_only_a_minority_is_in_another_cluster():
    core = forming_member(configuration('abc'))
    answer_as_member(core, 'c', 'another')
    assert (core.role, core.resets) == ('follower', 0)


@pytest.mark.parametrize(('is_marked', 'resets'), [(False, 1), (True, 0)])
def test_late_replies_of_a_lost_majority_erase_only_a_node_without_the_mark(is_marked, resets):
    """A node with the mark may have the last copy of accepted commands."""
    core = forming_member(configuration('abc'))
    if is_marked:
        store_mark(core)
    answer(core, 'bc', life=2, peers=[*'abc'])
    assert core.resets == resets


def test_forming_member_starts_again_if_its_only_voter_has_gone_solo():
    """That voter still has the same incarnation."""
    core = forming_member(configuration('b', learners='a'))
    answer_as_member(core, 'b', 'another')
    assert core.resets == 1


def test_node_that_is_dropped_during_the_founding_erases_its_data_even_as_a_replica():
    """It was restarted as a replica. Its data would prevent the next founding."""
    disk = forming_member(configuration('b', learners='a')).disk
    core = Core('a', disk, settings=replace(SETTINGS, is_replica=True))
    entry = Entry(1, 0.0, Reconfiguration(configuration('b'), founding=Founding(ABC)))
    core.ask(append_entries(term=1, prev=(1, 1), entries=[entry], commit=2))
    assert (core.role, core.disk.entries) == ('detached', [])


def test_founder_does_not_attach_its_learners_again():
    """A learner that is still empty would take a new incarnation, and refuse its entries."""
    core = forming_leader(configuration('a', learners='bc'))
    core.send_heartbeats(ELECTION_TIMEOUT)
    assert core.drain(Inquire) == []


def test_cluster_does_not_open_before_the_leader_has_stored_the_mark():
    """Without the mark, the leader may erase its data after a crash."""
    core = forming_leader(configuration('abc'))
    core.is_disk_slow = True
    core.acknowledge_all('b', 'c')
    assert not core.state.is_open
    core.persist()
    core.acknowledge_all('b', 'c')
    assert core.state.is_open


def test_cluster_does_not_open_while_a_future_voter_lacks_the_mark():
    core = forming_leader(configuration('abc', learners='d'))
    core.acknowledge_all('b', 'c')
    assert core.propose('x').reason == Reason.FORMING
    core.send_heartbeats(ELECTION_TIMEOUT, *'bcd')
    assert core.state.is_open


def bootstrapping_leader() -> Core:
    """Return core a, which is bootstrapping a cluster with d, and has sent Inquire to it."""
    founding = Founding((address('a'), address('d')))
    change = Reconfiguration(configuration('a'), founding=founding, program=Program())
    disk = replace(stored('a'), entries=[Entry(1, 0.0, change)])
    core = Core('a', disk, settings=replace(SETTINGS, program=Program()))
    core.clock.now += 2 * ELECTION_TIMEOUT
    core.win().send_heartbeats(HEARTBEAT)
    return core


def test_silent_learner_is_not_dropped_during_a_bootstrap():
    """The cluster cannot open without it."""
    core = bootstrapping_leader()
    core.answer_inquire('d', program=Program())
    core.send_heartbeats(2 * ATTACH_TIMEOUT)
    assert core.state.configuration == configuration('a', learners='d')


def test_bootstrap_adds_a_listed_node_that_was_restarted_as_a_replica_with_files():
    """The log lists the node as a future voter, so the cluster cannot open without it."""
    core = bootstrapping_leader()
    core.answer_inquire('d', program=Program(), is_replica=True)
    core.acknowledge_all('d')
    assert (core.state.configuration, core.state.is_open) == (configuration('ad'), True)


def test_bootstrap_warns_once_of_an_outdated_node_and_waits_for_its_upgrade():
    """There is no caller that could get an error."""
    core = bootstrapping_leader()
    core.notices.clear()
    for _ in range(2):
        core.answer_inquire('d', program=None)
        core.send_heartbeats(HEARTBEAT)
    assert len(core.notices) == 1
    core.answer_inquire('d', program=Program())
    assert core.state.configuration == configuration('a', learners='d')


# What a member replies.


def test_member_reports_a_bootstrapped_cluster_only_once_it_has_the_mark():
    """That report makes the nodes of a competing cluster erase their data."""
    core = empty_node()
    core.ask(append_entries(term=1, prev=(0, 0)))
    assert not core.ask(QUESTION).is_founded
    entries = forming_member(configuration('abc')).entries
    core.ask(append_entries(term=1, prev=(0, 0), entries=entries))
    assert not core.ask(QUESTION).is_founded
    store_mark(core)
    assert core.ask(QUESTION).is_founded


@pytest.mark.parametrize(('is_open', 'leader'), [(False, None), (True, member('b'))])
def test_member_directs_new_nodes_to_its_leader_once_the_cluster_is_open(is_open, leader):
    core = follower_core() if is_open else forming_member(configuration('abc'))
    core.ask(append_entries(term=1, prev=(1, 1)))
    assert core.ask(QUESTION).leader == leader


def test_leader_of_an_open_cluster_replies_although_its_disk_is_stalled():
    """A node joins only through a leader that has replied."""
    core = settled_leader()
    core.is_disk_slow = True
    core.propose('x')
    core.clock.now += 2 * HEARTBEAT
    assert core.ask(QUESTION).is_member


def test_stalled_follower_does_not_report_a_configuration_that_a_crash_would_undo():
    core = empty_node()
    core.ask(append_entries(term=1, prev=(0, 0)))
    core.is_disk_slow = True
    core.call(append_entries(term=1, prev=(0, 0), entries=log_of([1], 'b')))
    core.clock.now += 2 * HEARTBEAT
    call = core.call(QUESTION)
    assert call not in core.answers
    core.persist()
    assert core.answers[call].is_founded


def test_stalled_leader_does_not_report_a_mark_that_a_crash_would_undo():
    core = forming_leader(configuration('abc'))
    core.is_disk_slow = True
    core.acknowledge_all('b', 'c')
    core.clock.now += 2 * HEARTBEAT
    call = core.call(QUESTION)
    assert call not in core.answers
    core.persist()
    assert core.answers[call].is_founded


def test_stalled_leader_does_not_report_a_cluster_that_a_crash_would_undo():
    core = follower_core(is_disk_slow=True)
    core.step(SoloRequested())
    core.clock.now += 2 * HEARTBEAT
    call = core.call(QUESTION)
    assert call not in core.answers
    core.persist()
    assert core.answers[call].cluster_id == core.disk.hard_state.cluster_id


# A replica that the leader has dropped.


def add_and_drop_as_replica(core: Core) -> Core:
    """Send the empty node a a log in which it is a replica, and is then dropped; return it."""
    changes = {2: configuration('bc', replicas='a'), 3: configuration('bc')}
    entries = log_of([1, 1, 1], 'bc', changes)
    core.ask(append_entries(term=1, prev=(0, 0), entries=entries, commit=3))
    next_round(core)
    return core


def test_dropped_replica_asks_to_return_as_one_although_it_was_not_started_as_one():
    """Only its log shows that it is a replica."""
    core = add_and_drop_as_replica(empty_node(''))
    answer_as_member(core, 'bc')
    assert core.sent(ChangeMembership, 'b').replicas == [address('a')]


def test_dropped_replica_does_not_take_its_data_to_another_cluster():
    core = add_and_drop_as_replica(empty_node(is_replica=True))
    answer_as_member(core, 'bc', 'another')
    assert asked_to_join(core) == set()


def test_replica_that_an_operator_has_detached_stays_away_after_a_restart():
    core = add_and_drop_as_replica(empty_node(is_replica=True))
    answer_as_member(core, 'bc')
    core.reply(core.sent(ChangeMembership, 'b'), Refused('NotMember', 'detached'))
    restarted = Core('a', core.disk, settings=core.state.settings)
    next_round(restarted)
    assert restarted.requests == []


def test_refusal_from_before_its_attachment_does_not_apply_to_a_dropped_replica():
    """Its callers would get that refusal as an error, instead of waiting for its return."""
    core = empty_node(is_replica=True)
    answer_as_member(core, 'bc')
    core.reply(core.sent(ChangeMembership, 'b'), Refused('NotMember', 'detached'))
    add_and_drop_as_replica(core)
    answer_as_member(core, 'bc')
    next_round(core)
    assert 'detached' not in find_obstacles(core.state)

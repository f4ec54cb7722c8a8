"""A leader whose peers are behind slow links sends large entries once, and heartbeats meanwhile."""

import pytest
from msgspec.structs import replace

from consensual.raft.core.events import RequestFailed
from consensual.raft.core.messages import AppendEntries, Pressure, Propose, ReadIndexReply
from consensual.raft.core.progress import FIRST_WINDOW, LARGE, InFlight
from tests.support.core import Core, leader_core
from tests.support.core_snapshots import SnapshotCore, snapshot_of, stored_with
from tests.support.core_values import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    SETTINGS,
    acknowledge,
    command,
    reject,
    route,
)

TEXT = 'x' * 4 * FIRST_WINDOW
"""A command that is larger than the window."""


def leader_sending(*texts: str, is_reliable: bool = False) -> tuple[Core, list[AppendEntries]]:
    """Return a leader that has sent these commands to b, and the messages. Only c acknowledges."""
    core = leader_core(settings=replace(SETTINGS, has_reliable_links=is_reliable))
    core.acknowledge_all('b', 'c')
    for text in texts:
        core.propose(text)
    core.acknowledge_all('c')
    return core, core.drain(AppendEntries, 'b')


def answer_heartbeats(core: Core, seconds: float) -> list[AppendEntries]:
    """Let b and c answer all messages for that time; return those to b."""
    sent = []
    end = core.clock.now + seconds
    while core.clock.now < end:
        core.time_out()
        core.acknowledge_all('c')
        while requests := core.drain(AppendEntries, 'b'):
            sent += requests
            for request in requests:
                core.reply(request, acknowledge(request))
    return sent


def test_heartbeats_are_empty_while_large_entries_travel():
    """They follow the last entry that b has acknowledged, as b would reject them otherwise."""
    core, (large,) = leader_sending(TEXT)
    heartbeats = answer_heartbeats(core, 6 * ELECTION_TIMEOUT)
    assert len(heartbeats) >= 6 * ELECTION_TIMEOUT / HEARTBEAT
    assert {(it.prev_log_index, len(it.entries)) for it in heartbeats} == {(2, 0)}
    core.reply(large, acknowledge(large))
    assert core.leader.peers['b1'].match_index == 3
    assert answer_heartbeats(core, HEARTBEAT)[0].prev_log_index == 3


def withhold_entries(core: Core, seconds: float) -> list[AppendEntries]:
    """Let b reply only to heartbeats for that time; return the other messages to b."""
    withheld = []
    end = core.clock.now + seconds
    while core.clock.now < end:
        core.time_out()
        core.acknowledge_all('c')
        for request in core.drain(AppendEntries, 'b'):
            if request.entries:
                withheld.append(request)
            else:
                core.reply(request, acknowledge(request))
    return withheld


def test_leader_leaves_retransmission_to_the_driver_on_a_slow_link():
    core, _ = leader_sending('x' * 100_000)
    assert len(withhold_entries(core, 11 * ELECTION_TIMEOUT)) > 3
    assert withhold_entries(core, 100 * ELECTION_TIMEOUT) == []


def test_leader_retransmits_promptly_again_when_the_peer_has_long_caught_up():
    core, _ = leader_sending('x' * 100_000)
    late = withhold_entries(core, 13 * ELECTION_TIMEOUT)[-1]
    core.reply(late, acknowledge(late))
    answer_heartbeats(core, 11 * ELECTION_TIMEOUT)
    core.propose('x' * 100_000)
    assert len(withhold_entries(core, 3 * ELECTION_TIMEOUT)) == 2


def test_leader_retransmits_promptly_again_after_a_prompt_reply_to_large_entries():
    core, _ = leader_sending('x' * 100_000)
    late = withhold_entries(core, 13 * ELECTION_TIMEOUT)[-1]
    core.reply(late, acknowledge(late))
    core.propose('x' * 100_000)
    answer_heartbeats(core, HEARTBEAT)
    core.propose('x' * 100_000)
    assert len(withhold_entries(core, 3 * ELECTION_TIMEOUT)) == 2


def test_peer_with_a_full_log_does_not_count_as_behind():
    core, _ = leader_sending('x')
    for _ in range(10):
        core.time_out()
        core.acknowledge_all('c')
        for request in core.drain(AppendEntries, 'b'):
            core.reply(request, replace(acknowledge(request), pressure=Pressure.FULL))
        core.propose('x')
    peer = core.leader.peers['b1']
    assert (peer.match_index, peer.liveness.behind_for) == (3, 0)


def test_reads_are_confirmed_while_large_entries_travel():
    """Thesis §6.4: the reply to an empty message is sufficient."""
    core, _ = leader_sending(TEXT)
    call = core.read()
    request = core.sent(AppendEntries, 'b')
    core.reply(request, acknowledge(request))
    assert isinstance(core.answers[call], ReadIndexReply)


def test_small_message_that_overtakes_a_large_one_is_sent_again_without_it():
    """Node b rejects the small one, because it lacks the entry before."""
    core, (large, small) = leader_sending('x' * LARGE, 'small')
    core.reply(small, reject(small, hint=(2, 2)))
    assert all(not request.entries for request in answer_heartbeats(core, 2 * HEARTBEAT))
    core.reply(large, acknowledge(large))
    again = core.sent(AppendEntries, 'b')
    assert (again.prev_log_index, again.entries) == (3, small.entries)


def test_acknowledgement_counts_after_the_leader_has_given_up():
    """The request has failed, for example after a timeout of the transport."""
    core, (large,) = leader_sending(TEXT)
    core.step(RequestFailed(large))
    core.reply(large, acknowledge(large))
    assert core.leader.peers['b1'].match_index == 3
    assert all(not request.entries for request in answer_heartbeats(core, HEARTBEAT))


def test_late_rejection_is_ignored():
    """The leader has given up the message, and has sent its entries again since."""
    core, (first, _, last) = leader_sending(*'xyz')
    core.step(RequestFailed(last))
    core.reply(first, acknowledge(first))
    assert core.drain(AppendEntries, 'b')[-1].entries[-1] == last.entries[-1]
    core.reply(last, reject(last, hint=(3, 2)))
    assert core.drain(AppendEntries, 'b') == []


def test_lost_entries_are_sent_again_without_a_report_of_the_loss():
    """§5.3: the leader retries until all followers have stored all entries."""
    core, _ = leader_sending('x' * LARGE)
    sent = answer_heartbeats(core, 2 * ELECTION_TIMEOUT)
    assert [len(request.entries) for request in sent if request.entries] == [1]
    assert core.leader.peers['b1'].match_index == 3


def test_entries_on_a_reliable_link_are_awaited_for_nine_election_timeouts():
    """A retransmission would only wait behind them, and delay the next entries."""
    core, _ = leader_sending('x' * LARGE, is_reliable=True)
    assert not any(request.entries for request in answer_heartbeats(core, 8 * ELECTION_TIMEOUT))
    assert any(request.entries for request in answer_heartbeats(core, 2 * ELECTION_TIMEOUT))


@pytest.mark.parametrize('is_reliable', [False, True])
def test_entries_are_sent_again_as_soon_as_a_silent_peer_returns(*, is_reliable: bool):
    """They were lost, too: do not wait for them as long as for a slow link."""
    core, _ = leader_sending(TEXT, is_reliable=is_reliable)
    core.send_heartbeats(2 * ELECTION_TIMEOUT, 'c')
    core.drain(AppendEntries, 'b')
    sent = answer_heartbeats(core, HEARTBEAT)
    assert [len(request.entries) for request in sent] == [0, 1]


def test_first_messages_to_a_peer_do_not_exceed_the_window():
    """The others follow after the first reply."""
    core, requests = leader_sending(*['x' * (FIRST_WINDOW // 4)] * 20)
    assert len(requests) == 4
    core.reply(requests[0], acknowledge(requests[0]))
    assert core.drain(AppendEntries, 'b') != []


def test_window_grows_while_it_is_used_and_replies_are_in_time():
    in_flight = InFlight()
    for number in range(3):
        in_flight.add(number, FIRST_WINDOW // 2, now=0.0)
    assert in_flight.remove(0, now=0.1, timeout=0.5)
    assert in_flight.window == FIRST_WINDOW * 3 // 2
    in_flight.remove(1, now=0.1, timeout=0.5)
    in_flight.remove(2, now=0.1, timeout=0.5)  # less than half of the window was in use
    assert (in_flight.window, in_flight.size) == (FIRST_WINDOW * 2, 0)


def test_window_is_halved_once_for_all_messages_that_were_sent_with_it():
    in_flight = InFlight()
    for number in range(3):
        in_flight.add(number, FIRST_WINDOW // 4, now=0.0)
    for number in range(3):
        in_flight.remove(number, now=0.6 + number, timeout=0.5)
    assert in_flight.window == FIRST_WINDOW // 2
    for number in range(3, 20):
        in_flight.add(number, 1, now=10.0 * number)
        in_flight.remove(number, now=10.0 * number + 1, timeout=0.5)
    assert in_flight.window == LARGE


def test_heartbeats_follow_the_snapshot_if_the_peer_has_acknowledged_nothing_since():
    """While large entries travel, they usually follow an entry that this log no longer has."""
    core = SnapshotCore('a', stored_with('a', snapshot_of(index=5))).win('c')
    core.propose('x' * LARGE)
    core.send_heartbeats(2 * HEARTBEAT, 'c')
    heartbeat = core.drain(AppendEntries, 'b')[-1]
    assert (heartbeat.prev_log_index, heartbeat.entries) == (5, [])


def test_proposer_is_not_flooded_with_a_commit_while_its_large_entry_travels():
    """It learns of the commit as soon as it has the entry."""
    core, _ = leader_sending()
    core.ask(Propose(route('b', 'a'), [command(TEXT)]))
    large = core.sent(AppendEntries, 'b')
    core.acknowledge_all('c')
    assert core.drain(AppendEntries, 'b') == []
    core.reply(large, acknowledge(large))
    assert core.sent(AppendEntries, 'b').leader_commit == 3


def test_failed_entries_are_sent_again_in_smaller_messages():
    """A message of the same size could miss its deadline again."""
    core, _ = leader_sending()
    core.propose(*['x' * LARGE] * 20)
    failed = core.drain(AppendEntries, 'b')
    core.step(*map(RequestFailed, failed))
    core.time_out()
    assert 0 < len(core.sent(AppendEntries, 'b').entries) < len(failed[0].entries)

"""How many chunks of a snapshot are in flight: more to a distant peer, but within a budget."""

import pytest
from msgspec.structs import replace

from consensual.raft.core import snapshots
from consensual.raft.core.events import RequestFailed
from consensual.raft.core.messages import AppendEntries, InstallSnapshot
from tests.support.core_snapshots import (
    SMALL,
    TEN,
    SnapshotCore,
    answer_piece,
    make_leader_send_snapshot,
    pass_time,
)
from tests.support.core_values import ELECTION_TIMEOUT, stored

ROUND_TRIP = ELECTION_TIMEOUT / 50


class Transfers:
    """A leader of five voters, of which d and e need its snapshot of 1,000 chunks.

    in_flight: the chunks without a reply, by peer.
    """

    def __init__(self, *, is_reliable: bool = True, chunk_limit: int = 16) -> None:
        settings = replace(
            SMALL, chunks_in_flight=8, chunk_limit=chunk_limit, has_reliable_links=is_reliable
        )
        self.core = core = SnapshotCore('a', stored('a', voters='abcde'), settings=settings)
        self.in_flight: dict[str, list[InstallSnapshot]] = {}
        core.win('b', 'c')
        core.acknowledge_all('b', 'c')
        core.propose(*TEN)
        pass_time(core, 'bc')
        core.compact(padding=1000 * chunk_limit)

    def begin(self, peer: str) -> None:
        self.core.drain(AppendEntries, peer)
        self.send_heartbeats()
        make_leader_send_snapshot(self.core, peer)
        self.in_flight[peer] = self.core.drain(InstallSnapshot, peer)

    def send_heartbeats(self) -> None:
        self.core.time_out()
        self.core.acknowledge_all('b', 'c')

    def reply(self, peer: str, seconds: float = ROUND_TRIP) -> int:
        """Acknowledge the peer's chunks after that time; return how many the leader then sends."""
        self.core.clock.now += seconds
        for chunk in self.in_flight[peer]:
            self.core.reply(chunk, answer_piece(chunk, chunk.offset + len(chunk.data)))
        self.in_flight[peer] = self.core.drain(InstallSnapshot, peer)
        return len(self.in_flight[peer])


def transfer_to_d(**options) -> Transfers:
    transfers = Transfers(**options)
    transfers.begin('d')
    return transfers


def test_window_doubles_with_each_round_trip_up_to_its_limit():
    transfers = transfer_to_d()
    assert [transfers.reply('d') for _ in range(5)] == [16, 32, 64, 128, 128]


def test_window_is_fixed_without_reliable_links():
    transfers = transfer_to_d(is_reliable=False)
    assert [transfers.reply('d') for _ in range(3)] == [8, 8, 8]


def test_window_shrinks_when_chunks_queue():
    transfers = transfer_to_d()
    assert [transfers.reply('d', each * ROUND_TRIP) for each in (1, 2, 4)] == [16, 32, 8]


def test_window_does_not_grow_if_replies_take_an_election_timeout():
    transfers = transfer_to_d()
    assert [transfers.reply('d', each * ELECTION_TIMEOUT) for each in (0.5, 1.1)] == [16, 8]


def test_window_starts_again_after_a_failure():
    transfers = transfer_to_d()
    assert transfers.reply('d') == 16
    for chunk in transfers.in_flight['d']:
        transfers.core.step(RequestFailed(chunk))
    transfers.send_heartbeats()
    assert len(transfers.core.drain(InstallSnapshot, 'd')) == 8


def test_transfers_get_equal_shares_of_the_budget():
    transfers = transfer_to_d()
    transfers.begin('e')
    windows = [[transfers.reply(peer) for peer in 'de'] for _ in range(6)]
    assert windows[-1] == [96, 96]


def test_later_transfer_gets_only_what_is_left_of_the_budget():
    transfers = transfer_to_d()
    assert max(transfers.reply('d') for _ in range(4)) == 128
    transfers.begin('e')
    assert [transfers.reply('e') for _ in range(4)] == [16, 32, 64, 64]


def test_transfer_begins_with_one_chunk_if_the_budget_is_used_up(monkeypatch):
    monkeypatch.setattr(snapshots, 'TOTAL_BUDGET', 1)
    transfers = transfer_to_d()
    transfers.begin('e')
    assert [len(transfers.in_flight[peer]) for peer in 'de'] == [8, 1]


@pytest.mark.parametrize('is_reliable', [False, True])
def test_leader_returns_to_a_gap_after_four_mebibytes(*, is_reliable: bool):
    """The first chunk is lost, and the peer keeps all later ones in memory."""
    size = 1 << 13
    transfers = transfer_to_d(is_reliable=is_reliable, chunk_limit=size)
    core = transfers.core
    lost, *chunks = transfers.in_flight['d']
    core.step(RequestFailed(lost))
    transfers.send_heartbeats()
    offsets = []
    while (chunk := chunks.pop(0)).offset:
        offsets.append(chunk.offset)
        core.reply(chunk, answer_piece(chunk, received=0))
        chunks += core.drain(InstallSnapshot, 'd')
    assert offsets == [*range(size, 4 << 20, size)]

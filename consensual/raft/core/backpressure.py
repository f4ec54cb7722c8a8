"""The bound of the log in memory, on every member (docs/design.md, "Overload").

A member can drop an entry once it is durable and a snapshot covers it. So a slow disk, snapshot or
handler makes its log grow. Each member measures that as a `Pressure`, and followers report it in
their replies. The leader alone acts on it, so a follower never rejects what Raft needs it to take.
"""

from consensual.raft.core.commitment import has_committed_in_own_term
from consensual.raft.core.messages import Pressure
from consensual.raft.core.progress import Progress
from consensual.raft.core.quorum import has_quorum
from consensual.raft.core.roles import Leader
from consensual.raft.core.state import State

LARGE_LOG = 1 << 26
"""Bytes of log entries after which a snapshot is due, even if they are only a few entries."""

HIGH, FULL = 2.0, 2.5
"""The pressures begin at these multiples of the size at which a snapshot is due.

A snapshot must be due below `HIGH`, or a member would wait for entries that it is not sent."""

AFFORDABLE_GROWTH = 3
"""A multiple of `Settings.log_limit`. With it, a `FULL` log takes under a quarter of the memory."""

SMALL_GROWTH = 1 << 20
"""Bytes of new entries for which every node has room."""


def log_limit(state: State) -> int:
    """Return `LARGE_LOG`, or what replaces it on a node with little memory."""
    return state.settings.log_limit or LARGE_LOG


def least_growth(state: State) -> int:
    """Return the bytes of new entries before which another snapshot is not worth its cost.

    That is half of the last snapshot, so a `FULL` log is larger than the state. A node with little
    memory has no room for that beside a full quota, and takes snapshots up to twice as often.
    Example: with 512 MiB and a snapshot of 180 MiB, the log is full at 120 MiB, and not at 225.
    """
    if state.snapshot is None:
        return 0
    half = len(state.snapshot.data) // 2
    if not state.settings.log_limit or half <= SMALL_GROWTH:
        return half
    affordable = AFFORDABLE_GROWTH * state.settings.log_limit
    return min(half, max(affordable, half // 2))


def own_pressure(state: State) -> Pressure:
    """Return the pressure of the committed entries that this node cannot drop yet."""
    if not state.can_compact:
        return Pressure.LOW
    due = log_limit(state)
    if state.log.total_size <= due:  # the common case, and cheap to test
        return Pressure.LOW
    droppable = min(state.snapshot_index, state.durability.durable_index)
    size = state.log.size(max(droppable, state.log.base_index) + 1, state.commit_index)
    due = max(due, least_growth(state))
    return _pressure_of(size, HIGH * due, FULL * due)


def cluster_pressure(state: State, leader: Leader) -> Pressure:
    """Return the pressure that decides whether the leader takes commands.

    A follower counts only while commits need it. If it is full then, it is sent nothing, and the
    limit of uncommitted entries applies.
    """
    limit = min(state.settings.uncommitted_limit, log_limit(state))
    uncommitted = state.log.size(state.commit_index + 1, state.log.last_index)
    pressure = max(own_pressure(state), _pressure_of(uncommitted, limit / 2, limit))
    if pressure is Pressure.LOW and _needs_peers_under(state, leader, Pressure.HIGH):
        return Pressure.HIGH
    return pressure


def takes_entries(state: State, leader: Leader, progress: Progress) -> bool:
    """Return whether a peer is sent further entries.

    A full voter is, if the leader's first entry or a configuration cannot be committed without it.
    Otherwise its cluster could neither serve reads nor replace it.
    """
    if progress.pressure is not Pressure.FULL:
        return True
    if not state.configuration.is_voter(progress.member):
        return False
    if leader.detachment is not None:  # it begins once the remaining voters have the log
        return progress.member.id not in leader.detachment.node_ids
    is_settled = state.latest_configuration.index <= state.commit_index
    if is_settled and has_committed_in_own_term(state, leader):
        return False
    return _needs_peers_under(state, leader, Pressure.FULL)


def _needs_peers_under(state: State, leader: Leader, pressure: Pressure) -> bool:
    """Return whether a peer has at least that pressure, and there is no quorum without such."""
    others = [peer for peer in leader.peers.values() if peer.pressure < pressure]
    if len(others) == len(leader.peers):
        return False
    since = state.now - state.settings.election_timeout
    replying = {peer.member for peer in others if peer.last_reply_at > since}
    return not has_quorum(state.voter_groups, replying | {state.me})


def _pressure_of(size: int, high: float, full: float) -> Pressure:
    if size <= high:
        return Pressure.LOW
    return Pressure.HIGH if size <= full else Pressure.FULL

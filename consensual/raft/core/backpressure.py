"""Backpressure: limits the size of each member's in-memory log (docs/design.md, "Overload").

A member can drop an entry once it is durable and a snapshot covers it. So a slow disk, snapshot or
handler makes its log grow. Each member measures its backlog as a `Pressure`, and followers report
it in their replies. Only the leader throttles, so a follower never rejects entries that Raft needs
it to accept.
"""

from consensual.raft.core.commitment import has_committed_in_own_term
from consensual.raft.core.messages import Pressure
from consensual.raft.core.progress import Progress
from consensual.raft.core.quorum import has_quorum
from consensual.raft.core.roles import Leader
from consensual.raft.core.state import State

LARGE_LOG = 1 << 26
"""A snapshot is due after this many bytes of log entries, however few entries that is."""

HIGH, FULL = 2.0, 2.5
"""Thresholds of `Pressure.HIGH` and `FULL`, as multiples of the log size that triggers a snapshot.

The snapshot must become due below `HIGH`. Otherwise a throttled member could wait forever for the
entries that would trigger its snapshot.
"""

AFFORDABLE_GROWTH = 3
"""Caps `min_growth` on a node with little memory, as a multiple of `Settings.log_limit`.

At this cap, a `FULL` log uses less than a quarter of the memory. However, `min_growth` never falls
below a quarter of the last snapshot's size, even if that exceeds the cap.
"""

SMALL_GROWTH = 1 << 20
"""Bytes of log growth that any node can afford. Up to this size, `min_growth` is not capped."""


def log_limit(state: State) -> int:
    """Return the log size in bytes that triggers a snapshot. It is lower if memory is scarce."""
    return state.settings.log_limit or LARGE_LOG


def min_growth(state: State) -> int:
    """Return by how many bytes the log must grow before another snapshot is worth its cost.

    Normally this is half the size of the last snapshot, which lets a `FULL` log grow larger than
    the state. A node with little memory cannot hold such a log as well as a state that fills its
    quota, so it takes snapshots up to twice as often. Example: with 512 MiB of memory and a
    snapshot of 180 MiB, the log is full at 120 MiB instead of 225 MiB.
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
    due = max(due, min_growth(state))
    return _pressure_of(size, HIGH * due, FULL * due)


def cluster_pressure(state: State, leader: Leader) -> Pressure:
    """Return the pressure that decides whether the leader accepts commands.

    Followers under pressure count only if the leader and the other responsive voters are not a
    quorum, and raise the result to `HIGH` at most. A full follower is normally sent no entries
    (`takes_entries`). If commits need that follower, they stall until it has room again. Meanwhile,
    the result becomes `FULL` if the uncommitted entries exceed their limit.
    """
    limit = min(state.settings.uncommitted_limit, log_limit(state))
    uncommitted = state.log.size(state.commit_index + 1, state.log.last_index)
    pressure = max(own_pressure(state), _pressure_of(uncommitted, limit / 2, limit))
    if pressure is Pressure.LOW and _needs_pressured_peers(state, leader, Pressure.HIGH):
        return Pressure.HIGH
    return pressure


def takes_entries(state: State, leader: Leader, progress: Progress) -> bool:
    """Return whether the leader may send more entries to a peer, given the peer's pressure.

    A peer with a full log normally gets none. The exception is a voter that is needed to commit the
    leader's first entry or a membership change. Otherwise the cluster could neither serve reads nor
    replace that voter.
    """
    if progress.pressure is not Pressure.FULL:
        return True
    if not state.configuration.is_voter(progress.member):
        return False
    # The pending change cannot start until the remaining voters have the log.
    if leader.detachment is not None:
        return progress.member.id not in leader.detachment.node_ids
    is_settled = state.latest_configuration.index <= state.commit_index
    if is_settled and has_committed_in_own_term(state, leader):
        return False
    return _needs_pressured_peers(state, leader, Pressure.FULL)


def _needs_pressured_peers(state: State, leader: Leader, pressure: Pressure) -> bool:
    """Return whether some peers are at or above `pressure`, and there is no quorum without them."""
    others = [peer for peer in leader.peers.values() if peer.pressure < pressure]
    if len(others) == len(leader.peers):
        return False
    since = state.now - state.settings.election_timeout
    replying = {peer.member for peer in others if peer.liveness.last_reply_at > since}
    return not has_quorum(state.voter_groups, replying | {state.me})


def _pressure_of(size: int, high: float, full: float) -> Pressure:
    if size <= high:
        return Pressure.LOW
    return Pressure.HIGH if size <= full else Pressure.FULL

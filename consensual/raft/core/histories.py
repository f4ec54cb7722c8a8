"""What a node does if its leader has a different history (design §4).

That cannot happen while every member keeps its data (§5.4.3). But a member that starts with an old
copy of its files has forgotten entries and votes. Example: c is down while a and b commit entries
11 to 30. Then b is restored to entry 10, and elects c. Now a has the last copy of those entries.

To fail is not enough to keep them. The commit index is not stored, so after a restart a would let c
overwrite them. Therefore a first leaves its cluster, durably. It cannot tell which history is the
better one, because it may itself be the old copy. An operator decides.

Not every conflict shows. A restart hides which entries after the snapshot are committed, and a
snapshot beyond the commit index names no entry that both nodes must have.
"""

from typing import NoReturn

from consensual.raft.core import command_batches, terms
from consensual.raft.core.events import RequestId
from consensual.raft.core.log import DOWNTIME, Command, Entry, Payload, is_marker
from consensual.raft.core.messages import AppendEntries, InstallSnapshot, Reason, Refused
from consensual.raft.core.state import State
from consensual.raft.errors import InvariantViolated

HOUSEKEEPING = frozenset(
    {'@consensual.run_due', '@acknowledge', '@programs.announce', '@quota', '@retention'}
)
"""The commands that nodes send by themselves, and send again in any history that needs them.

Even an idle cluster commits some of them, above all after a start. Names that begin with '@' are
the library's, unlike `expire`; see `_is_housekeeping`.
"""


def must_leave(state: State, request: AppendEntries | InstallSnapshot) -> bool:
    """Return whether the leader has a different history, and callers' commands are at stake.

    Nothing else is worth an operator's time. Example: b and c have committed only a no-op before a
    wins an election. If they left over that no-op, the cluster would lose its majority.

    request: must not be from an earlier term, whose leader may lack committed entries.
    """
    first = _find_conflict(state, request)
    if first is None:
        return False
    return first <= state.snapshot_index or any(
        _is_from_caller(state, entry.payload)
        for entry in state.log.entries(first, state.log.last_index)
    )


def _is_from_caller(state: State, payload: Payload) -> bool:
    """Return whether an entry holds a command that a caller may have seen acknowledged."""
    if type(payload) is not Command or is_marker(payload):
        return False
    return not all(_is_housekeeping(state, command) for command in command_batches.unpack(payload))


def _is_housekeeping(state: State, command: Command) -> bool:
    if command.action == 'expire':  # a leader sends it only to such a machine, without parameters
        return state.settings.is_expiring and command.parameters == 'null'
    return command.action in HOUSEKEEPING


def _find_conflict(state: State, request: AppendEntries | InstallSnapshot) -> int | None:
    """Return from which index on a different history would replace this node's; None if none."""
    if isinstance(request, InstallSnapshot):
        # A snapshot does not show where the histories part, and it replaces the whole log.
        return 1 if _contradicts_committed(state, request.last_index, request.last_term) else None
    previous = request.prev_log_index
    if _contradicts_committed(state, previous, request.prev_log_term):
        return previous  # they may part earlier, which the leader's next probes will show
    for index, entry in zip(
        range(previous + 1, state.log.last_index + 1), request.entries, strict=False
    ):
        if _contradicts_committed(state, index, entry.term) or _repeats_term(state, index, entry):
            return index
    return None


def _contradicts_committed(state: State, index: int, term: int) -> bool:
    """Return whether the entry at that index is known to be committed with a different term."""
    log = state.log
    if index < log.base_index:
        return term > log.term_at(log.base_index)  # terms never decrease along a log
    return index <= state.commit_index and term != log.term_at(index)


def _repeats_term(state: State, index: int, entry: Entry) -> bool:
    """Return whether the log's entry at that index is from a second leader of this entry's term.

    A voter that has forgotten its vote can elect one. That proves a different history even if the
    entry is not known to be committed.
    """
    if index <= state.log.base_index:
        return False
    own = state.log.entry_at(index)
    return own.term == entry.term and not is_same_entry(own, entry)


def is_same_entry(own: Entry, other: Entry) -> bool:
    """Return whether two entries at one index are the same: in term (§5.3), and in origin."""
    return own.term == other.term and _origin(own.payload) == _origin(other.payload)


def _origin(payload: Payload) -> object:
    """Return what tells the entries of two leaders apart, and is the same in all copies of one.

    Whole entries cannot be compared. A user's transport or storage may round numbers or reformat
    JSON, and an earlier release stores an entry without the fields that it does not know.
    """
    if type(payload) is not Command:
        return type(payload)
    if is_marker(payload):  # a leader's first entry usually records its own downtime
        return float(payload.parameters) if payload.action == DOWNTIME else payload.action
    return payload.session, payload.sequence


def leave(state: State, call: RequestId, leader: str) -> None:
    """Detach this node and keep its data. The node fails once that is durable (`has_left`)."""
    state.conflict = (
        f'{state.id} has left its cluster, because it and the leader {leader} have different '
        'histories: some member was probably started with an old copy of its files. Either side '
        'may hold the only copy of acknowledged writes, so keep the files of all nodes, and see '
        '"A node was restored from an old copy" in the manual'
    )
    state.warn(state.conflict)  # the application may stop a detached node before it fails
    terms.become_detached(state)
    state.durability.reply_when_durable(call, Refused(Reason.DETACHED))


def has_left(state: State) -> bool:
    """Return whether this node has left over a conflict, and a restart would not undo that."""
    return bool(state.conflict) and not state.is_attached and state.durability.is_hard_state_durable


def fail_before_overwrite(state: State, leader: str, index: int) -> NoReturn:
    """Raise `InvariantViolated`, because the leader would replace committed entries from `index`.

    They hold no callers' commands, so the node stays a member, and follows after a restart.
    """
    state.conflict = (
        f'{leader} would overwrite entry {index}, although all entries up to {state.commit_index} '
        'are committed: some member has probably lost the end of its log. On this node, no write '
        'of a caller is affected. Keep the files of all nodes, and restart the process of '
        f'{state.id}'
    )
    raise InvariantViolated(state.conflict)

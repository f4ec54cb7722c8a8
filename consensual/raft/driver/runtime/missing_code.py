"""Keeps a learner from being promoted while it lacks the code for an unapplied entry.

A node acknowledges entries before it applies them, and the leader promotes a learner for its
acknowledgements. A learner without the handler of a committed command, or without `restore` for a
snapshot, would become a voter and then stop, which can cost the cluster its majority. So it replies
with `WriteInProgress`, which shows only that it is alive.

Only the applier stops the node, because only the applier knows whether a command runs. It may skip
the command, for example as a late duplicate of a retired one, and then the learner is promoted.
"""

from collections.abc import Sequence

from consensual.raft.core.command_batches import split
from consensual.raft.core.effects import Effects
from consensual.raft.core.log import Command, is_marker
from consensual.raft.core.messages import (
    AppendEntriesReply,
    InstallSnapshotReply,
    Reason,
    Refused,
    Reply,
    WriteInProgress,
)
from consensual.raft.core.sessions import is_acknowledgement
from consensual.raft.core.state import ConfigurationEntry, State
from consensual.raft.driver.apply.applier import Applier


class MissingCode:
    """Finds entries for which a joining node has no code, and withholds its acknowledgements."""

    def __init__(self, applier: Applier) -> None:
        self._applier = applier
        # The last command or snapshot for which the code is missing; 0 if there is none.
        self._index = 0
        # The committed configuration in which this node was last seen as a voter or replica.
        self._joined_in: ConfigurationEntry | None = None

    def screen_replies(self, state: State, effects: Effects) -> Sequence[tuple[int, Reply]]:
        """Return the replies to send for these effects. Call it before the applier gets them."""
        committed = state.committed_configuration
        if committed is self._joined_in:  # the fast path for members
            return effects.replies
        if state.is_among(committed.configuration.voters + committed.configuration.replicas):
            self._joined_in = committed
            self._index = 0
            return effects.replies
        self._track(effects)
        if self._index <= self._applier.applied_index:
            return effects.replies
        return [(number, withhold_acknowledgement(state, it)) for number, it in effects.replies]

    def _track(self, effects: Effects) -> None:
        if effects.reset:
            self._index = 0
        if (snapshot := effects.restore_snapshot) is not None:
            self._index = 0 if self._applier.machine.can_snapshot else snapshot.index
        handlers = self._applier.handlers
        for index, entry in enumerate(effects.committed, effects.first_committed_index):
            payload = entry.payload
            # No call for the usual entry: after a restart, the whole log is committed in one turn.
            if type(payload) is not Command or payload.action in handlers:
                continue
            if self._lacks_handler(payload):
                self._index = index

    def _lacks_handler(self, command: Command) -> bool:
        if is_marker(command) or is_acknowledgement(command):
            return False
        names, _ = split(command)
        return not self._applier.handlers.keys() >= set(names)


def withhold_acknowledgement(state: State, reply: Reply) -> Reply:
    """Return a reply that acknowledges no entry if this node is a learner; otherwise `reply`.

    The leader promotes only a learner that has stored the entry that added it. So the entries
    before that one can be acknowledged, which lets the leader go on sending.
    """
    if not state.is_among(state.configuration.learners):
        return reply
    if type(reply) is InstallSnapshotReply and reply.is_installed:
        return Refused(Reason.BUSY)  # the snapshot may cover the entry that added this node
    # A slow disk acknowledges entries through the `durable_index` of `WriteInProgress`.
    if type(reply) is WriteInProgress or (type(reply) is AppendEntriesReply and reply.success):
        return WriteInProgress(reply.route, reply.number, pressure=reply.pressure)
    return reply

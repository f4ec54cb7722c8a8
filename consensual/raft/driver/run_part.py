"""`RunPart`: how the parts of a run learn what happens in the runtime and in the applier."""

from collections.abc import Mapping

from consensual.raft.core.log import Command, Reconfiguration
from consensual.raft.core.sessions import Session
from consensual.raft.driver.entry_commands import AppliedCommands
from consensual.raft.driver.processors import Outcome
from consensual.raft.errors import ConsensualError


class RunPart:
    """Each method is called on all parts, in the order of `Run`. A part overrides what it needs."""

    def before_step(self) -> None:
        """Send waiting requests, or add events. Called at the beginning of every turn."""

    def handle_stop(self, error: ConsensualError, /) -> None:
        """Fail all waiting calls, and end all tasks, because the node stops with that error."""

    def commands_applied(self, index: int, applied: AppliedCommands, /) -> None:
        """Handle commands of the entry at that index that have got their outcomes."""

    def command_rejected(self, command: Command, /) -> None:
        """Handle a command that its session does not accept; see `Sessions.find`."""

    def session_opened(self, index: int, request_id: str, /) -> None:
        """Handle a new session. Its id is the index."""

    def configuration_applied(self, index: int, applied: Reconfiguration, /) -> None:
        """Handle a configuration that was applied, or restored with a snapshot."""

    def was_reset(self) -> None:
        """Handle a reset. Called before the state machine and all sessions are erased."""

    def was_restored(self, index: int, sessions: Mapping[int, Session[Outcome]], /) -> None:
        """Handle a snapshot, with these sessions, that has replaced the state up to that index."""

    def index_advanced(self) -> None:
        """Handle that some entries were applied; see `Applier.applied_index`."""

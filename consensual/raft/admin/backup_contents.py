"""Decodes a backup and re-encodes it with a new state, without running a node."""

from collections.abc import Collection
from itertools import chain
from zlib import crc32

from msgspec import MsgspecError
from msgspec.structs import replace

from consensual.raft.commands.handlers import Outcome, describe
from consensual.raft.core.effects import Snapshot, Stored
from consensual.raft.core.sessions import Sessions
from consensual.raft.core.snapshot_data import chunks_of
from consensual.raft.core.versions import Program, extend, protocol_version_of
from consensual.raft.driver.apply import snapshot_codec
from consensual.raft.errors import InvalidParameters, StorageCorrupted
from consensual.raft.interfaces import StateMachine
from consensual.raft.large_state.spool import DataReader


def count_entries(snapshot: Snapshot) -> int:
    """Return how many entries a snapshot covers. As in a status, each command of a batch counts."""
    return snapshot.index + snapshot_codec.read_batched(snapshot.data)


class BackupContents:
    """A backup, fully decoded in memory. Raises `StorageCorrupted` if the backup is damaged.

    state: the state machine's state, as JSON types.
    schedule: the timers and leases.
    protocol_version: the protocol version that was active when the backup was made.
    changes: the feature flags that were active then.
    """

    def __init__(self, backup: Stored) -> None:
        if backup.snapshot is None:
            raise InvalidParameters('this is not a backup: it has no snapshot')
        self._backup = backup
        self._snapshot = backup.snapshot
        checksum = 0
        for chunk in chunks_of(self._snapshot.data):
            checksum = crc32(chunk, checksum)
        if checksum != self._snapshot.checksum:
            raise StorageCorrupted('the backup is damaged: create a new one')
        try:
            decoded = snapshot_codec.decode(DataReader(self._snapshot.data).buffered())
        except (MsgspecError, LookupError) as error:
            raise StorageCorrupted(
                f'the backup cannot be decoded ({error}): use the release that created it'
            ) from error
        self.state = decoded.state
        self.schedule = decoded.schedule
        self.protocol_version = protocol_version_of(self._snapshot.configuration.program)
        self.changes = (self._snapshot.configuration.program or Program()).changes
        # Drop the sessions, because no call is retried in another cluster. Keep `Sessions.batched`,
        # because the indexes of commands depend on it.
        self._sessions = Sessions[Outcome]()
        self._sessions.batched = decoded.sessions.batched

    def find_first_version(self, machine: StateMachine, changes: Collection[str]) -> Program:
        """Return the version that a new cluster would activate for this machine and these flags.

        The result keeps the backup's `Program.environment`.
        """
        active = self._snapshot.configuration.program or Program()
        own = describe(None, machine, changes)
        return extend(None, replace(own, environment=active.environment))

    def encode(self, state: object, version: Program) -> Stored:
        """Return a backup with this state and version, the current `schedule`, and no sessions.

        The index, term and time are unchanged, so fencing tokens and the cluster's clock keep
        increasing (`core.epochs`).

        state: the new state, in the form that `MachineHooks.view` returns.
        """
        lines = chain(
            snapshot_codec.session_lines(self._sessions, self.schedule),
            snapshot_codec.encode_in_batches(state),
        )
        data = b''.join(snapshot_codec.join_lines(snapshot_codec.without_steps(lines)))
        configuration = replace(self._snapshot.configuration, program=version)
        snapshot = replace(
            self._snapshot, configuration=configuration, data=data, checksum=crc32(data)
        )
        return replace(self._backup, snapshot=snapshot)

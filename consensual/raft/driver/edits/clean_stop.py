"""Records the state at a clean stop, and checks that a later replay reaches that state."""

from asyncio import Future, wait
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from consensual._host.logs import MESSAGE_LIMIT, describe_error, shorten
from consensual._host.timeouts import timeout
from consensual.raft.driver.apply.applier import Applier
from consensual.raft.driver.apply.capture import Capture
from consensual.raft.driver.checks.digest import write_digest
from consensual.raft.driver.edits.provenance import Stop
from consensual.raft.errors import ConsensualError
from consensual.raft.interfaces import has_succeeded
from consensual.raft.large_state.spool import Spool

DIGEST_TIMEOUT = 2.0
"""Seconds that a clean stop waits for the digest of the state."""


class NoDigest(Exception):
    """The state at a stop was not recorded. The text is a clause that says why."""


async def record_stop(applier: Applier) -> Stop:
    """Return the state after the current entry. The node must no longer give any results.

    Raises `NoDigest`.
    """

    def begin() -> 'tuple[int, Future[Capture] | None]':
        has_replay = applier.checksums.count != applier.covered_count
        return applier.applied_index, _start_digest(applier) if has_replay else None

    try:
        async with timeout(DIGEST_TIMEOUT):
            index, digesting = await applier.call_between_commands(begin, is_capture=True)
            return Stop(index, '' if digesting is None else (await digesting).data.decode())
    except TimeoutError:
        raise NoDigest(f'the digest of its state took more than {DIGEST_TIMEOUT:g} s') from None
    except Exception as error:
        text = shorten(describe_error(error), MESSAGE_LIMIT)
        raise NoDigest(f'its state could not be encoded ({text})') from error


def _start_digest(applier: Applier) -> 'Future[Capture]':
    job = partial(write_digest, active=applier.machine.active_version)
    return applier.capture(job, Spool(), has_sessions=False)


class StopCheck:
    """Compares the replayed state with that of the node's last clean stop.

    on_reached: called when the replay is at that stop, so that the digest covers all commands that
        were applied so far.
    """

    def __init__(self, applier: Applier, stop: Stop, on_reached: Callable[[], None]) -> None:
        self.index = stop.index
        self._applier = applier
        self._expected = stop.digest
        self._on_reached = on_reached
        self._is_reached = False
        self._digesting: Future[Capture] | None = None
        applier.checkpoint = stop.index, self._reach

    def _reach(self) -> None:
        self._is_reached = True
        self._on_reached()
        if self._expected:
            with suppress(ConsensualError):  # the edit has broken `snapshot`
                self._digesting = _start_digest(self._applier)
                self._digesting.add_done_callback(has_succeeded)  # retrieves its exception

    def skip(self) -> None:
        """Compare nothing, because a snapshot has replaced the replayed state."""
        self._applier.checkpoint = None
        self._is_reached = True
        self._expected = ''

    async def has_same_state(self) -> bool:
        """Return whether the replay has reached the recorded state. Call it after the replay."""
        if self._digesting is not None:
            await wait([self._digesting])
        return self.is_confirmed

    @property
    def is_confirmed(self) -> bool:
        """Whether the replay is known to have reached the recorded state."""
        if not self._expected:
            return self._is_reached
        if self._digesting is None or not has_succeeded(self._digesting):
            return False
        return self._digesting.result().data.decode() == self._expected

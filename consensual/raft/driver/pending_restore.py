"""Restores a state machine from a snapshot without blocking the event loop for long."""

from asyncio import AbstractEventLoop, Future
from collections.abc import Callable, Generator
from functools import partial
from io import BytesIO
from typing import Optional

from consensual._host.scheduling import run_in_slices
from consensual._host.threads import own_threads
from consensual.raft.core.effects import Snapshot
from consensual.raft.core.sessions import Sessions
from consensual.raft.driver.guarded_machine import GuardedMachine
from consensual.raft.driver.processors import Outcome
from consensual.raft.driver.snapshot_codec import DecodedSnapshot, decode


class PendingRestore:
    """A snapshot that will replace the state once no command is being applied.

    lines: the snapshot's data. Their read position shows how much is restored.
    """

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self.lines = BytesIO(snapshot.data)
        self._decoding: Optional[Future[DecodedSnapshot]] = None
        self._steps: Optional[Generator[None, None, Sessions[Outcome]]] = None

    @property
    def progress(self) -> tuple[int, int]:
        """How many bytes are restored, and the size of the data."""
        return self.lines.tell(), len(self.snapshot.data)

    def start(
        self,
        loop: AbstractEventLoop,
        machine: GuardedMachine,
        on_end: Callable[['PendingRestore', 'Future[Sessions[Outcome]]'], None],
    ) -> None:
        """Begin to replace the state. `on_end` gets a future with the client sessions or an error.

        The data are decoded in another thread. Then the state machine restores them; see `slices`.
        """

        def replace(image: DecodedSnapshot) -> Generator[None, None, Sessions[Outcome]]:
            yield from machine.restore(image.state, self.snapshot.configuration.program)
            return image.sessions

        def end_decoding(decoding: 'Future[DecodedSnapshot]') -> None:
            if decoding.cancelled():
                return
            if (error := decoding.exception()) is not None:
                replacing: Future[Sessions[Outcome]] = loop.create_future()
                replacing.set_exception(error)
            else:
                self._steps = replace(decoding.result())
                replacing = run_in_slices(loop, self._steps)
            if replacing.done():  # a small state need not wait for the next iteration of the loop
                on_end(self, replacing)
            else:
                replacing.add_done_callback(partial(on_end, self))

        decode_all = partial(decode, self.lines, is_divided=machine.has_views)
        self._decoding = loop.run_in_executor(own_threads, decode_all)
        self._decoding.add_done_callback(end_decoding)

    def cancel(self) -> None:
        """Do not replace the state, because of a newer snapshot, a reset, or a stop of the node."""
        if self._decoding is not None:
            self._decoding.cancel()
        if self._steps is not None:
            self._steps.close()

"""Decides when the applier works. What an entry does is the job of `applier`.

An active worker is in one of three states:

    idle        nothing can be applied; `run` is called when that may have changed
    yielding    a slice has used up its time, and a callback will call `run` again
    draining    a handler is async, so a task awaits it, and applies all further entries
"""

from asyncio import AbstractEventLoop, Task, sleep, wait
from typing import TYPE_CHECKING

from consensual._host.user_tasks import clear_cancellations
from consensual.raft.commands.handlers import HandlerCall, current_handler
from consensual.raft.driver.apply.running import RunningHandler

if TYPE_CHECKING:
    from consensual.raft.driver.apply.applier import Applier

MAX_LOOP_TIME = 0.005
"""Seconds of applying entries after which the applier yields to the event loop.

Whenever it yields, callers that have received their results submit new commands. A lower value
therefore leads to smaller batches.
"""


class Worker:
    """Runs an applier on the event loop, in slices of at most `MAX_LOOP_TIME`.

    is_active: False before `start` and after `halt`. An inactive worker applies nothing, but still
        awaits the handler that is running.
    """

    loop: AbstractEventLoop  # set by `start`

    def __init__(self, applier: 'Applier', handler_call: HandlerCall) -> None:
        self.is_active = False
        self._applier = applier
        self._section = applier.section
        self._handler_call = handler_call
        self._is_yielding = False
        self._draining: Task[None] | None = None

    def start(self, loop: AbstractEventLoop) -> None:
        """Let `run` apply entries on `loop`."""
        self.loop = loop
        self.is_active = True

    def halt(self) -> None:
        """Apply nothing more until the next `start`."""
        self.is_active = False

    async def join(self, timeout: float | None = None) -> bool:
        """After `halt`, wait for the running handler. Return False after `timeout` seconds."""
        if self._draining is None:
            return True
        self._section.wake_waiters()  # see `_until_free`
        _, pending = await wait([self._draining], timeout=timeout)
        return not pending

    def abandon(self) -> None:
        """Halt, and forget the callback and the task, because the event loop was closed."""
        self.halt()
        self._is_yielding = False
        self._draining = None

    def run(self) -> None:
        """Apply added entries for at most `MAX_LOOP_TIME`, and schedule the rest.

        Call this inside `Applier.section`. It does nothing while an async handler is awaited, a
        snapshot is restored, or the state is captured on the event loop. The entries are applied
        afterwards.
        """
        applier = self._applier
        if applier.running is not None:
            self._fail_if_interrupted()
        if self._draining is not None or not applier.can_apply:
            return
        loop = self.loop
        token = current_handler.set(self._handler_call)
        try:
            applier.apply_slice(loop, loop.time() + MAX_LOOP_TIME)
        finally:
            current_handler.reset(token)
        if applier.running is not None:
            task = loop.create_task(self._drain(loop))
            self._draining = None if task.done() else task  # an eager task may have finished
            task.add_done_callback(self._end_drain)
        elif applier.can_apply and not self._is_yielding:
            self._is_yielding = True
            loop.call_soon(self._continue)

    def _continue(self) -> None:
        self._is_yielding = False
        self._section.run_when_free(self.run)

    async def _drain(self, loop: AbstractEventLoop) -> None:
        """Await one async handler after another until all entries are applied."""
        applier = self._applier
        end = loop.time() + MAX_LOOP_TIME
        try:
            while (running := applier.running) is not None or applier.can_apply:
                has_woken_readers = running is not None and await self._finish(running)
                if applier.is_restoring:
                    applier.start_restoring()
                    return
                # Without these yields, the readers would find the next handler running, and starve.
                if has_woken_readers or loop.time() > end:
                    await sleep(0)
                    await sleep(0)  # for the task that a reader starts for a client's async query
                    end = loop.time() + MAX_LOOP_TIME
                if self._section.is_entered:
                    await self._until_free()
                self._section.run(applier.apply_slice, loop, loop.time() + MAX_LOOP_TIME)
        finally:
            if not loop.is_closed():  # a later run may have its own task when this one is collected
                self._draining = None
                self._fail_if_interrupted()

    async def _finish(self, running: RunningHandler) -> bool:
        """Await a handler, and record its outcome. Return whether a reading task was woken."""
        outcome = await self._applier.await_handler(running)
        clear_cancellations()  # or `is_interruption` could misjudge a later handler
        if self._section.is_entered:
            await self._until_free()
        return self._section.run(self._applier.end_handler, running, outcome)

    async def _until_free(self) -> None:
        """Wait until the section is free, or the node stops: the code inside may await that."""
        # An eager task starts inside `run`, which holds the section for it.
        is_inside_run = self._draining is None
        while self._section.is_entered and self.is_active and not is_inside_run:
            await self._section.next_exit()

    def _end_drain(self, task: 'Task[None]') -> None:
        if self._draining is task:  # it was cancelled before its first step
            self._draining = None
            self._fail_if_interrupted()

    def _fail_if_interrupted(self) -> None:
        """Stop the node if no task awaits the running handler, after a cancellation or Ctrl-C."""
        if self._draining is None:
            self._applier.abort_handler()

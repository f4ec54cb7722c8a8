"""Ends the work of a holder that has lost its lease or its lock."""

import logging
from asyncio import CancelledError, Task, current_task
from collections.abc import Callable
from typing import Any, Self

from consensual._host.scheduling import Timer
from consensual.raft.errors import ConsensualError

MARGIN = 0.1
"""The share of `ttl` by which a holder gives up before the cluster may end its lease.

It covers the holder's cleanup, and clocks that run at different rates.
"""

CLEANUP_TIME = 10.0
"""Seconds after which work that was cancelled, and has not ended, is cancelled again."""

logger = logging.getLogger('consensual')


def deadline_of(renewed_at: float, ttl: float) -> float:
    """Return when a holder gives up, if it has sent its last successful renewal at that time."""
    return renewed_at + ttl * (1 - MARGIN)


class Canceller:
    """Cancels a task again and again, until it ends or `close` is called.

    One cancellation is not enough: on Python 3.11, `asyncio.wait_for` drops it if its result is
    ready, as it is after a pause of the process.

    subject: what the task runs, for the log.
    count: the number of cancellations so far.
    """

    def __init__(self, task: Task[Any], subject: str) -> None:
        self.count = 0
        self._task, self._subject = task, subject
        self._timer = Timer(task.get_loop(), self._cancel_again)

    def cancel(self) -> None:
        """Cancel the task now, and then every `CLEANUP_TIME`."""
        self._timer.set(self._task.get_loop().time() + CLEANUP_TIME)
        self.count += 1
        self._task.cancel()

    def close(self) -> None:
        """Cancel the task no more."""
        self._timer.set(None)

    def _cancel_again(self) -> None:
        if self._task.done():
            return
        logger.warning(
            '%s still runs %g s after it was cancelled, and is cancelled again: let it pass '
            'CancelledError on, and keep its cleanup shorter',
            self._subject,
            CLEANUP_TIME,
        )
        self.cancel()


class Holding:
    """A `with` block of the current task that may run only while a lease or a lock is held.

    subject: what is held, for the log.
    find_deadline: returns until when it is held, in the time of the event loop.
    make_error: returns the error that the block raises after a loss.
    """

    def __init__(
        self,
        subject: str,
        find_deadline: Callable[[], float],
        make_error: Callable[[], ConsensualError],
    ) -> None:
        if (task := current_task()) is None:
            raise RuntimeError(f'{subject} can be held only inside an asyncio task')
        self._task, self._find_deadline, self._make_error = task, find_deadline, make_error
        self._canceller = Canceller(task, f'the former holder of {subject}')
        self._earlier_cancellations = task.cancelling()

    @property
    def is_lost(self) -> bool:
        """Whether the holder must stop. After a pause, this is so before any timer has fired."""
        return self._canceller.count > 0 or self._find_deadline() <= self._task.get_loop().time()

    def lose(self) -> None:
        """Cancel the body until it ends."""
        if not self._canceller.count:
            self._canceller.cancel()

    def __enter__(self) -> Self:
        if self.is_lost:  # the response came too late
            raise self._make_error()
        return self

    def __exit__(self, _type: object, error: BaseException | None, _trace: object) -> None:
        self._canceller.close()
        for _ in range(self._canceller.count):
            self._task.uncancel()
        # A body can end normally after a loss: it blocked the loop, or caught the cancellation.
        if error is None and self.is_lost:
            raise self._make_error()
        if not self._canceller.count:
            return
        is_cancelled_by_others = self._task.cancelling() > self._earlier_cancellations
        if isinstance(error, CancelledError) and not is_cancelled_by_others:
            raise self._make_error() from error
        if isinstance(error, TimeoutError):  # the body has taken the cancellation for a timeout
            raise self._make_error() from error

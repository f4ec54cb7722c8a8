"""`asyncio.timeout` and `timeout_at`, in a form that also works in a cancelled task.

Before Python 3.11.3, they raise `CancelledError` instead of `TimeoutError` if the task was
cancelled before the block began, as in a `finally` block (CPython gh-102780). Debian 12 has 3.11.2.
"""

import sys
from asyncio import CancelledError, Timeout, current_task, get_running_loop
from types import TracebackType

__all__ = ['timeout', 'timeout_at']

if sys.version_info[:3] >= (3, 11, 3):
    from asyncio import timeout, timeout_at
else:

    class _Timeout(Timeout):  # type: ignore[misc]  # it is final, but these versions do not change
        """A `Timeout` that counts only the cancellations since the start of its block."""

        async def __aenter__(self) -> Timeout:
            await super().__aenter__()
            task = current_task()
            assert task is not None  # noqa: S101 - `Timeout` has checked that
            # A cancellation that the task has not seen yet, such as Ctrl-C, is meant for the block.
            # Only this private attribute tells of it.
            is_pending = getattr(task, '_must_cancel', False)
            self._owner, self._earlier_cancellations = task, task.cancelling() - int(is_pending)
            return self

        async def __aexit__(
            self,
            kind: type[BaseException] | None,
            error: BaseException | None,
            traceback: TracebackType | None,
        ) -> None:
            await super().__aexit__(kind, error, traceback)  # withdraws its own cancellation
            is_cancelled_again = self._owner.cancelling() > self._earlier_cancellations
            if self.expired() and kind is CancelledError and not is_cancelled_again:
                raise TimeoutError from error

    def timeout(delay: float | None) -> Timeout:
        """Return a time limit of `delay` seconds; None for no limit."""
        return timeout_at(None if delay is None else get_running_loop().time() + delay)

    def timeout_at(when: float | None) -> Timeout:
        """Return a time limit that ends at `when` on the loop's clock; None for no limit."""
        return _Timeout(when)

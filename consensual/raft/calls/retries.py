"""Which errors are temporary, and how a caller waits until they are over."""

from asyncio import sleep
from collections.abc import Awaitable, Callable
from typing import TypeVar

from consensual.raft.errors import (
    ClusterError,
    ConsensualError,
    NotInUse,
    OutcomeUnknown,
    TooManyWaiting,
)

Result = TypeVar('Result')


def is_temporary(error: BaseException) -> bool:
    """Return whether a call that has raised this error may succeed if it is simply repeated.

    That holds for `OutcomeUnknown` and for each `ClusterError`, except for two that last until
    somebody acts: `NotInUse` and `TooManyWaiting`. After `OutcomeUnknown`, repeat a command only if
    applying it twice does no harm.
    """
    if isinstance(error, NotInUse | TooManyWaiting):
        return False
    return isinstance(error, ClusterError | OutcomeUnknown)


async def retry_temporary(
    call: Callable[[], Awaitable[Result]],
    *,
    delay: float = 0.1,
    can_retry: Callable[[ConsensualError], bool] = is_temporary,
    on_first_retry: Callable[[ConsensualError], None] | None = None,
) -> Result:
    """Return the result of a call, which is repeated after each temporary error.

    There is no limit: use it under `asyncio.timeout`, or under a lease, whose loss cancels it.

    call: must do no harm if it is applied twice.
    delay: seconds between two attempts.
    can_retry: returns whether an error is temporary. Any other error is raised.
    on_first_retry: gets the first temporary error, for example to log it.
    """
    is_first = True
    while True:
        try:
            return await call()
        except ConsensualError as error:
            if not can_retry(error):
                raise
            if is_first and on_first_retry is not None:
                on_first_retry(error)
        is_first = False
        await sleep(delay)

"""Defers functions, such as one that copies the state, until no command is half applied."""

from asyncio import Future, get_running_loop
from collections.abc import Callable
from typing import Any

from consensual.raft.driver.ports import Result
from consensual.raft.errors import ConsensualError


class CallsBetweenCommands:
    """The deferred functions, each with the future for its result and its flag `is_copy`."""

    def __init__(self) -> None:
        self._waiting: list[tuple[Callable[[], Any], Future[Any], bool]] = []

    def add(self, call: Callable[[], Result], *, is_copy: bool) -> 'Future[Result]':
        """Add a function; return a future for its result or exception.

        is_copy: the function copies the state, so it also waits for the end of a batch of commands.
        """
        future: Future[Result] = get_running_loop().create_future()
        self._waiting.append((call, future, is_copy))
        return future

    def run(self, *, is_in_batch: bool) -> None:
        """Call the functions whose callers still wait. In a batch, defer those with `is_copy`."""
        waiting, self._waiting = self._waiting, []
        for call, future, is_copy in waiting:
            if is_copy and is_in_batch:
                self._waiting.append((call, future, is_copy))
            elif not future.done():
                try:
                    future.set_result(call())
                except StopIteration as error:  # a future cannot contain it
                    future.set_exception(RuntimeError(f'the function raised {error!r}'))
                except BaseException as error:  # noqa: BLE001 - raised to the caller
                    future.set_exception(error)

    def fail(self, error: ConsensualError) -> None:
        """Raise an error to all callers, because the node stops."""
        waiting, self._waiting = self._waiting, []
        for _, future, _ in waiting:
            if not future.done():
                future.set_exception(error)

    def clear(self) -> None:
        """Forget all functions, because the event loop was closed."""
        self._waiting.clear()

"""`AsyncWithBlock`: what `lock`, `lease` and similar methods return, with errors for its misuse."""

from asyncio import current_task
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from functools import wraps
from inspect import unwrap
from typing import Any, NoReturn, TypeVar

from consensual._functions import is_async
from consensual.raft.calls.holding import holdings_of

T = TypeVar('T')


def describe_block(method: str, name: str | None, *, is_entered: bool) -> str:
    """Return the `repr` of a block. It does not say "held", because a lock can be lost."""
    subject = method if name is None else f'{method} {name!r}'
    return f'<{subject}: {"entered" if is_entered else "not entered"}>'


def explain_truth_test(method: str, statement: str) -> TypeError:
    """Return the error for `if semaphore.acquire():`, which would pass while holding nothing."""
    return TypeError(
        f'the result of {method}() has no truth value, because it holds nothing until it is '
        f'entered: write `{statement} ….{method}(…):`. To test an optional block, use `is None`'
    )


class AsyncWithBlock(AbstractAsyncContextManager[T]):
    """Wraps a context manager, to raise a clear error if it is entered twice.

    `asynccontextmanager` would raise an obscure `AttributeError`. Python's errors for `with` and
    `await` show the name of this class, so it says what to write instead.

    block: the result of a function that is decorated with `asynccontextmanager`.
    method: the name of the method that the user called, for messages.
    name: the name of the lock, if it is one.
    """

    def __init__(self, block: Any, method: str, name: str | None = None) -> None:
        self._block = block
        self._method = method
        self._name = name
        self._was_entered = False
        self._is_inside = False

    def __repr__(self) -> str:
        return describe_block(self._method, self._name, is_entered=self._is_inside)

    def __bool__(self) -> NoReturn:
        raise explain_truth_test(self._method, 'async with')

    async def __aenter__(self) -> T:
        if self._was_entered:
            raise RuntimeError(
                f'the result of {self._method}() can be entered only once: instead of reusing it, '
                f'call {self._method}(…) again for each `async with`'
            )
        self._was_entered = True
        outer = holdings_of(current_task())
        value: T = await self._block.__aenter__()
        self._is_inside = True
        for holding in holdings_of(current_task()):
            if holding not in outer:
                holding.context_manager = self
        return value

    async def __aexit__(self, *exception: object) -> bool | None:
        self._is_inside = False
        is_handled: bool | None = await self._block.__aexit__(*exception)
        return is_handled

    def __call__(self, function: Callable[..., Coroutine[Any, Any, Any]]) -> Any:
        """Decorate an async function, so that each call runs in a new block."""
        if not is_async(function) and not is_async(unwrap(function)):
            raise TypeError(
                f'an async {self._method}() can decorate only an `async def` without `yield`: use '
                '`async with` inside the function, or a BlockingClient for a plain function'
            )

        # From Python 3.15 on, `contextlib` awaits only a coroutine function inside the block.
        @wraps(function)
        async def call(*args: Any, **kwargs: Any) -> Any:
            return await function(*args, **kwargs)

        return self._block(call)

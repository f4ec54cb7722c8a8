"""How callers watch a query, and wait for the condition of a command; on nodes and on clients.

Both are built on one call, `NextResult`, which waits on a node until a result has changed.

A *conditional* command is applied only if its condition holds at its place in the log. It is a
command of its own, named like the plain one with a question mark: `take?`. So an entry says which
kind it is, and a version that adds a condition is activated like one that adds a command.
"""

from asyncio import Event, Lock, get_running_loop, sleep, timeout_at
from collections.abc import Awaitable, Callable, Hashable
from hashlib import blake2b
from inspect import isawaitable
from math import inf
from typing import Any, Protocol, Self

from consensual.raft import parameters as codec
from consensual.raft.errors import ClusterError, ConsensualError, InvalidParameters, TooManyWaiting

CONDITIONAL = '?'
"""Follows the name of a command in the name of its conditional form."""

LIMIT = 100_000
"""Maximum number of calls that wait for conditions on one node or client."""

MAX_WINDOW = 256
"""Maximum number of commands with the same condition that one node or client sends at once."""

RETRY_DELAY = 0.1
"""Seconds until a waiting call goes on after a temporary error."""


class NextResult(Protocol):
    """Returns the result of a query or condition as JSON text, as soon as it is not the known one.

    name: that of the query, or of the command that has the condition.
    text: the parameters, as JSON text.
    seen: the `digest` of the known result; '' for the present result.
    timeout: seconds for which there may be no leader.
    """

    def __call__(
        self, name: str, text: str, seen: str, timeout: float, *, is_condition: bool
    ) -> Awaitable[str]:
        """Wait for the result."""


class Send(Protocol):
    """Executes a conditional command once, within `timeout` seconds."""

    def __call__(self, *, timeout: float) -> Awaitable[Any]:
        """Return `[result]`, or None if the condition did not hold."""


def digest(result: str) -> str:
    """Return a short text that stands for a result. It is never empty."""
    return result if len(result) <= 32 else '#' + blake2b(result.encode()).hexdigest()[:32]


class QueryResults:
    """The present result of a query, and then each one that differs from the last.

    Not a generator: it needs no closing, and goes on after an error or a cancelled step.
    """

    def __init__(self, next_result: NextResult, name: str, text: str, timeout: float) -> None:
        self._next_result, self._name, self._text, self._timeout = next_result, name, text, timeout
        self._seen = ''

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        result = await self._next_result(
            self._name, self._text, self._seen, self._timeout, is_condition=False
        )
        self._seen = digest(result)
        return codec.decode(result)

    async def aclose(self) -> None:
        """Do nothing; for `contextlib.aclosing`."""


def apply_if(when: Callable[[Any], object], function: Callable[..., Any]) -> Callable[..., Any]:
    """Return the function of a conditional command, which returns `[result]` or else None."""

    def apply(parameters: Any, **options: Any) -> Any:
        if not when(parameters):
            return None
        result = function(parameters, **options)
        return _in_list(result) if isawaitable(result) else [result]

    vars(apply)['__wrapped__'] = function  # so that it gets a `context` if `function` takes one
    return apply


async def _in_list(result: Awaitable[Any]) -> list[Any]:
    return [await result]


class _Line:
    """The callers that wait for the same condition, in order of arrival.

    Only the first one watches the condition. If all sent their commands when it becomes true, one
    job for 400 workers would cost 400 commands. So they are sent in rounds. The first round has one
    command, and each further one twice as many, as long as all of them are applied.

    turn: held by the first caller.
    credit: the number of commands that may still be sent in this round.
    window: the size of this round; 0 if one of its commands was not applied.
    is_blocked: the latest check has found the condition false, or has failed.
    """

    def __init__(self) -> None:
        self.turn = Lock()
        self.callers = self.credit = self.window = self.in_flight = 0
        self.is_idle = Event()
        self.is_idle.set()
        self.is_blocked = False


class Conditions:
    """Sends the conditional commands of one node or client when their conditions hold.

    next_result: see `NextResult`.
    timeout: seconds for one attempt.
    can_retry: returns whether an error is temporary, so that a call goes on waiting.
    find_overtime: returns the seconds that an attempt gets even if its call has less time left.
        With 0, none begins after the timeout. By default, an attempt is never shortened.
    """

    def __init__(
        self,
        next_result: NextResult,
        timeout: float,
        can_retry: Callable[[ConsensualError], bool],
        find_overtime: Callable[[], float] = lambda: inf,
    ) -> None:
        self._next_result, self._timeout, self._can_retry = next_result, timeout, can_retry
        self._find_overtime = find_overtime
        self._lines: dict[Hashable, _Line] = {}
        self._count = 0

    def __len__(self) -> int:
        return self._count

    async def execute(
        self,
        action: str,
        text: str,
        send: Send,
        timeout: float | None,
        group: Hashable = None,
        attempt_time: float | None = None,
    ) -> Any:
        """Wait until a command was applied, and return its result; see `Node.execute_when`.

        text: its parameters, as JSON text.
        group: equal for calls of this command whose conditions are always equal. Default: `text`.
        attempt_time: seconds for one attempt, instead of the default.
        """
        _check_patience(timeout)
        if self._count >= LIMIT:
            raise TooManyWaiting(
                f'{action!r} was not applied: {LIMIT} calls wait here, which is the limit'
            )
        attempt_time = attempt_time or self._timeout
        key = action, text if group is None else group
        line = self._lines.get(key) or self._lines.setdefault(key, _Line())
        self._count, line.callers = self._count + 1, line.callers + 1
        try:
            if timeout == 0:
                outcome = await send(timeout=attempt_time)
            else:
                outcome = await self._repeat(line, action, text, send, timeout, attempt_time)
        finally:
            self._count, line.callers = self._count - 1, line.callers - 1
            if not line.callers:
                del self._lines[key]
        if outcome is None:
            raise TimeoutError(
                f'{action!r} was not applied: its condition did not hold within {timeout:g} s'
            )
        return outcome[0]

    async def _repeat(
        self,
        line: _Line,
        action: str,
        text: str,
        send: Send,
        timeout: float | None,
        attempt_time: float,
    ) -> Any:
        """Return the outcome of the first attempt that was applied; None after the timeout."""
        clock = get_running_loop().time
        deadline = None if timeout is None else clock() + timeout
        has_tried = False
        while True:
            try:
                async with timeout_at(deadline) as limit:
                    await self._wait_for_turn(line, action, text)
            except TimeoutError:
                if not limit.expired():
                    raise
                if has_tried or line.is_blocked or not self._find_overtime():
                    return None
                # The condition may have held all the time. A short timeout must not do less than 0.
            remaining = inf if deadline is None else deadline - clock()
            seconds = min(attempt_time, max(remaining, self._find_overtime()))
            if seconds <= 0:
                return None
            line.in_flight += 1
            line.is_idle.clear()
            outcome, has_tried = None, True
            try:
                outcome = await send(timeout=seconds)
            except ClusterError as error:  # nothing was applied
                await self._pause_after(error)
            finally:
                line.in_flight -= 1
                if outcome is None:
                    line.window = line.credit = 0
                if not line.in_flight:
                    line.is_idle.set()
            if outcome is not None:
                return outcome

    async def _wait_for_turn(self, line: _Line, action: str, text: str) -> None:
        async with line.turn:
            if not line.credit:
                await line.is_idle.wait()
                has_waited = await self._wait_until_true(line, action, text)
                line.window = 1 if has_waited else min(2 * line.window or 1, MAX_WINDOW)
                line.credit = min(line.window, line.callers)
            line.credit -= 1

    async def _wait_until_true(self, line: _Line, action: str, text: str) -> bool:
        """Return when the condition holds on a node; return whether it did not hold before."""
        seen = ''
        while True:
            try:
                result = await self._next_result(
                    action, text, seen, self._timeout, is_condition=True
                )
            except ClusterError as error:
                line.is_blocked = True
                await self._pause_after(error)
                continue
            line.is_blocked = result != 'true'
            if not line.is_blocked:
                return bool(seen)
            seen = result

    async def _pause_after(self, error: ConsensualError) -> None:
        """Wait a moment after a temporary error. Raise any other one."""
        if isinstance(error, TooManyWaiting) or not self._can_retry(error):
            raise error
        await sleep(RETRY_DELAY)


def _check_patience(timeout: Any) -> None:
    if timeout is not None and not (isinstance(timeout, int | float) and 0 <= timeout < inf):
        raise InvalidParameters(
            f'invalid timeout {timeout!r}: pass seconds, 0 for one attempt, or None for no limit'
        )

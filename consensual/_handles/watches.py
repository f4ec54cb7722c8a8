"""Watches the result of a `@query` method."""

from asyncio import get_running_loop
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, NoReturn

import msgspec

from consensual._handles.backend import Backend
from consensual._handles.locks.strategy import reason_of
from consensual._handles.methods import DecoratedMethod, MethodCaller, target_of
from consensual._host.logs import get_logger
from consensual._host.timeouts import timeout_at
from consensual.raft.calls.polling import PolledSteps
from consensual.raft.calls.retries import retry_temporary
from consensual.raft.errors import ConsensualError, ProcessorFailed
from consensual.raft.guards.seconds import refuse_timedelta

logger = get_logger()


def watch_method(
    own: MethodCaller, query: object, arguments: tuple[Any, ...], keywords: Mapping[str, Any]
) -> AsyncIterator[Any]:
    """Return the results of a bound query; see `Handle.watch`.

    own: the caller of the watching handle. The query may belong to another one.
    """
    target = target_of(query, 'watch(state.flags.get, "colour")')
    action = target.action
    method = target.method
    if method.is_command:
        raise TypeError(f'{action} is a command, so it cannot be watched: pass a @query')
    packed = msgspec.Raw(bytes(method.pack(arguments, keywords)))
    caller = target.caller if isinstance(target.caller, MethodCaller) else own
    raise_error = partial(caller.raise_error, action=action, method=method)
    return _Results(own.backend, action, packed, method, target.timeout or 0.0, raise_error)


class _Results:
    """An iterator that converts a watch's results to their annotated type. It needs no closing.

    timeout: seconds for which the watch waits through an outage. It is ignored unless it exceeds
        the handle's timeout: a short timeout is meant for single calls of the query, and would make
        the watch fail at each election.
    """

    def __init__(
        self,
        backend: Backend,
        action: str,
        packed: Any,
        method: DecoratedMethod,
        timeout: float,
        raise_error: Callable[[Exception], Awaitable[NoReturn]],
    ) -> None:
        start = partial(backend.watch_query, method.carrier or action, packed)
        self._action = action
        self._raise_error = raise_error
        self._results = start()
        self._method = method
        self._next_result: Callable[[], Awaitable[Any]] = self._results.__anext__
        refuse_timedelta('timeout', timeout)
        if timeout > backend.timeout:
            patient = _PatientWatch(backend, action, self._results, start, timeout)
            self._next_result = PolledSteps(patient.next_result, self._results.rewind).next_result

    def __repr__(self) -> str:
        return f'<watch of the query {self._action!r}>'

    def __aiter__(self) -> '_Results':
        return self

    async def __anext__(self) -> Any:
        try:
            result = await self._next_result()
        except ProcessorFailed as failure:
            error = self._method.unpack_failure(failure)
            raise error from error.__cause__
        except ConsensualError as error:
            await self._raise_error(error)
        return self._method.unpack_result(result)


@dataclass
class _PatientWatch:
    """Waits for `results` through an outage of up to `timeout` seconds.

    start: returns another watch of the same query.
    """

    backend: Backend
    action: str
    results: AsyncIterator[Any]
    start: Callable[[], AsyncIterator[Any]]
    timeout: float

    async def next_result(self) -> Any:
        """Return the next result, as JSON types."""
        clock = get_running_loop().time
        while True:
            began_at = clock()
            try:
                return await anext(self.results)
            except ConsensualError as error:
                if not self.backend.leases.can_retry(error):
                    raise
                logger.warning('still waiting for results of %r: %s', self.action, reason_of(error))
                failing_since = max(began_at, clock() - self.backend.timeout)
                if not await self._wait_for_cluster(failing_since + self.timeout):
                    error.add_note(f'The watch has waited for a total of {self.timeout:g} s.')
                    raise

    async def _wait_for_cluster(self, deadline: float) -> bool:
        """Wait until the query can be read again. Return False at the deadline."""
        # Retry with the normal timeout instead of making one long call, because a client looks for
        # another cluster only after a call has timed out.
        try:
            async with timeout_at(None if deadline == inf else deadline):
                can_retry = self.backend.leases.can_retry
                await retry_temporary(lambda: anext(self.start()), can_retry=can_retry)
        except TimeoutError:
            return False
        return True

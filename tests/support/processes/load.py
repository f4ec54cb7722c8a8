"""`running_load`: clients that read and write keys, and check that the results are linearizable."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import count
from random import Random
from typing import Any

from yarl import URL

from consensual.cli.rest_client import UNKNOWN, RequestError, RestClient
from consensual.testing import History
from consensual.testing.linearizability.check import check
from consensual.testing.linearizability.history import NotDone, Outcome, Unknown
from consensual.testing.models import KeyValue

CLIENTS, KEYS = 4, 6
TIMEOUT = 1.0
"""The default timeout of an operation, in seconds."""

PAUSE = 0.02
"""Seconds that a client waits after an operation. It waits twice as long after a failed one."""


class Load:
    """Clients that send random operations to the members of a cluster.

    Each client asks its own member first, and the next one if the operation was not carried out.

    done: how many operations have succeeded.
    failed: the errors of operations that were not carried out.
    unknown: the errors of operations that may have been carried out.
    """

    def __init__(self, client: RestClient, *, seed: int, timeout: float) -> None:
        self.history = History(asyncio.get_running_loop().time, outcome_of=outcome_of)
        self.done = 0
        self.failed: list[str] = []
        self.unknown: list[str] = []
        self._client = client
        self._seed = seed
        self._timeout = timeout
        self._values = count(1)
        self._changed = asyncio.Condition()
        self._is_stopped = False

    def __repr__(self) -> str:
        return f'Load({self.done} done, {len(self.failed)} failed, {len(self.unknown)} unknown)'

    async def wait_for(self, operations: int) -> None:
        """Wait until this number of further operations have succeeded."""
        wanted = self.done + operations
        async with self._changed:
            await self._changed.wait_for(lambda: self.done >= wanted)

    def check(self) -> None:
        """Check that the results are linearizable."""
        result = check(self.history, KeyValue())
        assert result.is_linearizable, result

    def stop(self) -> None:
        """Let each client end after its present operation."""
        self._is_stopped = True

    async def run(self, number: int) -> None:
        """Send operations as the client of this number, until `stop` is called."""
        random = Random(f'{self._seed} {number}')
        urls = list(self._client.urls)
        urls = urls[number % len(urls) :] + urls[: number % len(urls)]
        while not self._is_stopped:
            request = self._draw_request(random)
            try:
                await self.history.record(number, request, self._ask(urls, request))
            except RequestError as error:
                (self.unknown if error.status == UNKNOWN else self.failed).append(str(error))
                await asyncio.sleep(PAUSE)
            else:
                self.done += 1
                async with self._changed:
                    self._changed.notify_all()
            await asyncio.sleep(PAUSE)

    def _draw_request(self, random: Random) -> tuple[Any, ...]:
        key = f'key {random.randrange(KEYS)}'
        match random.choice(('get', 'get', 'put', 'put', 'cas', 'delete')):
            case 'get':
                return 'get', key
            case 'put':
                return 'put', key, next(self._values)
            case 'cas':
                expected = random.randrange(1, 1 + next(self._values))  # an earlier value
                return 'cas', key, expected, next(self._values)
            case _:
                return 'delete', key

    async def _ask(self, urls: Sequence[URL], request: tuple[Any, ...]) -> Any:
        """Send a request to one member after another until one may have carried it out.

        Raises the last `RequestError`.
        """
        error: RequestError | None = None
        for url in urls:
            try:
                return await self._ask_one(url, request)
            except RequestError as refusal:
                error = refusal
                if error.status == UNKNOWN:
                    break
        assert error is not None
        raise error

    async def _ask_one(self, url: URL, request: tuple[Any, ...]) -> Any:
        async def ask(name: str, **parameters: Any) -> Any:
            return await self._client.ask_one(
                url, 'POST', f'/{name}', parameters, timeout=self._timeout
            )

        match request:
            case ('get', key):
                found = await ask('get', key=key)
                return None if found is None else found['value']
            case ('put', key, value):
                await ask('put', key=key, value=value)
                return None
            case ('cas', key, expected, value):
                return (await ask('cas', key=key, expected=expected, value=value))['succeeded']
            case (_, key):
                return (await ask('delete', key=key))['deleted']


def outcome_of(error: BaseException) -> Outcome:
    """Return the outcome of an operation that ended with this error."""
    if isinstance(error, RequestError) and error.status != UNKNOWN:
        return NotDone(str(error))
    return Unknown(str(error) or type(error).__name__)


@asynccontextmanager
async def running_load(
    client: RestClient, *, clients: int = CLIENTS, seed: int = 1, timeout: float = TIMEOUT
) -> AsyncIterator[Load]:
    """Run clients during the block, and then check that the results were linearizable.

    timeout: of each operation, in seconds. If it is short, more outcomes are unknown.
    """
    load = Load(client, seed=seed, timeout=timeout)
    async with asyncio.TaskGroup() as group:
        for number in range(clients):
            group.create_task(load.run(number))
        try:
            yield load
        finally:
            load.stop()
    load.check()

"""`Experiment`: loses the primary's host and the store's leader again and again."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import count, pairwise
from random import Random

from tests.system.postgresql.clients import CREATE, Client, connect
from tests.system.postgresql.hosts import LOOP_WAIT, Host, roles
from tests.system.postgresql.judge import Accepted, errors_of
from tests.system.postgresql.stores import Store

PATIENCE = 180.0
"""Seconds within which a cluster must be complete again, and inserts must be accepted."""
LATE = 3.0
"""Seconds by which Patroni continues later than PostgreSQL on a host that was paused."""


@dataclass(frozen=True, slots=True)
class Loss:
    """A failure, and how long it disturbed the client.

    what: what failed, and how.
    next: seconds until the next insert was accepted.
    longest: the longest time without an accepted insert, until everything ran again.
    recovered: seconds until everything ran again.
    """

    what: str
    next: float
    longest: float
    recovered: float

    def __str__(self) -> str:
        return (
            f'{self.what}: next insert accepted after {self.next:.2f} s, longest pause '
            f'{self.longest:.2f} s, complete after {self.recovered:.0f} s'
        )


class Experiment:
    """Three hosts with PostgreSQL, a store, and clients that insert rows.

    hosts: the hosts of the database.
    store: the store in which Patroni keeps the name of the primary.
    standby: the role that Patroni gives to at least one host when all of them run.
    accepted: the acknowledged inserts of the client that follows the primary.
    others: those of the clients that each stay with one host.
    """

    def __init__(
        self,
        hosts: Sequence[Host],
        store: Store,
        password: str,
        random: Random,
        *,
        standby: str = 'sync_standby',
    ) -> None:
        self.hosts = hosts
        self.store = store
        self.standby = standby
        self.accepted: list[Accepted] = []
        self.others: list[Accepted] = []
        self._password = password
        self._random = random
        self._needless: list[str] = []

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Start the store, the hosts and the clients; kill them at the end."""
        clients = [*self._clients()]
        tasks: list[asyncio.Task[None]] = []
        try:
            for member in self.store.members.values():
                member.start()
            await wait_until(self._store_is_complete, 'the store is complete')
            for host in self.hosts:
                host.service.start()
            await wait_until(self._hosts_are_complete, 'all hosts run, one of them as a standby')
            async with await connect(self.hosts, self._password) as connection:
                await connection.execute(CREATE)
            tasks += [asyncio.create_task(client.run()) for client in clients]
            await self._next_insert(time.monotonic())
            yield
        finally:
            for client in clients:
                client.is_stopped = True
            for service in (*[host.service for host in self.hosts], *self.store.members.values()):
                service.kill()
            await asyncio.gather(*tasks)  # their connections have ended

    def _clients(self) -> Iterator[Client]:
        numbers = count(1)
        yield Client(
            self.hosts, self._password, numbers, self.accepted, pause=0.02, timeout=2 * LOOP_WAIT
        )
        for host in self.hosts:
            yield Client([host], self._password, numbers, self.others, pause=0.2, timeout=None)

    async def lose_host(self) -> Loss:
        """Kill or pause the host of the primary; bring it back after the failover.

        It also has a member of the store, which may be the leader.
        """
        name = self.accepted[-1].server
        host, member = next(
            (host, member)
            for host, member in zip(self.hosts, self.store.members.values(), strict=False)
            if host.name == name
        )
        is_paused = self._random.random() < 1 / 3
        for service in (host.service, member):
            if is_paused:
                service.pause()
            else:
                service.kill()
        lost = time.monotonic()
        await self._next_insert(lost)
        await asyncio.sleep(self._random.uniform(0, LOOP_WAIT))
        if is_paused:
            member.resume()
            host.service.resume_others()
            await asyncio.sleep(LATE)
            host.service.resume()
        else:
            member.start()
            host.service.start()
        await wait_until(self._store_is_complete, f'the store of {name} is a member again')
        await wait_until(self._hosts_are_complete, f'{name} is a standby again')
        return self._loss(f'host {name} {"paused" if is_paused else "killed"}', lost)

    async def lose_leader(self) -> Loss:
        """Kill the leader of the store, or shut it down; start it again after a while.

        The database must keep its primary.
        """
        leader = await self.store.leader()
        assert leader is not None
        member = self.store.members[leader]
        timeline = self.accepted[-1].timeline
        is_shut_down = self._random.random() < 1 / 2
        lost = time.monotonic()
        if is_shut_down:
            await asyncio.to_thread(member.shut_down)
        else:
            member.kill()
        await self._next_insert(lost)
        # Patroni uses the store once per loop, so it notices the failure within this time.
        await asyncio.sleep(self._random.uniform(1, 2) * LOOP_WAIT)
        member.start()
        await wait_until(self._store_is_complete, f'{leader} is a member again')
        what = f'leader {leader.authority} {"shut down" if is_shut_down else "killed"}'
        if self.accepted[-1].timeline != timeline:
            self._needless.append(f'a primary was promoted because of the store: {what}')
        return self._loss(what, lost)

    def _loss(self, what: str, lost: float) -> Loss:
        now = time.monotonic()
        received = [insert.received for insert in self.accepted if insert.sent > lost]
        longest = max(end - start for start, end in pairwise([lost, *received, now]))
        return Loss(what, received[0] - lost, longest, now - lost)

    async def _next_insert(self, since: float) -> None:
        async def is_accepted() -> bool:
            return bool(self.accepted) and self.accepted[-1].sent > since

        await wait_until(is_accepted, 'an insert is accepted')

    async def _store_is_complete(self) -> bool:
        return await self.store.leader() is not None

    async def _hosts_are_complete(self) -> bool:
        found = await roles(self.hosts)
        return found is not None and {'leader', self.standby} <= {*found.values()}

    async def errors(self) -> list[str]:
        """Read the table on the primary; return what is wrong with it, or with the primaries."""
        accepted = [*self.accepted, *self.others]  # before the table is read, which may have more
        async with await connect(self.hosts, self._password) as connection:
            rows = await connection.execute('SELECT number, count(*) FROM inserts GROUP BY number')
            stored = Counter[int](dict(await rows.fetchall()))
        return [*errors_of(accepted, stored), *self._needless]


async def wait_until(condition: Callable[[], Awaitable[bool]], meaning: str) -> None:
    """Wait until a condition holds. Raises `TimeoutError` with its meaning after `PATIENCE`."""
    deadline = time.monotonic() + PATIENCE
    while not await condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f'timed out after {PATIENCE:.0f} s: waited until {meaning}')
        await asyncio.sleep(0.1)

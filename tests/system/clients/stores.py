"""`Store`: three processes that answer etcd's JSON API, of `consensual serve` or of etcd itself."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Self

from aiohttp import ClientError, ClientSession, ClientTimeout
from yarl import URL

from tests.support.processes.cluster import free_urls, local_cluster, wait_until
from tests.support.processes.program import Program, killed_at_the_end

SIZE = 3
START_TIMEOUT = 60
"""Seconds in which a store must have a leader, after its start or after a fault."""


class Store:
    """A cluster that can lose its leader.

    members: the process of each member, by its URL.
    """

    def __init__(self, members: Mapping[URL, Program]) -> None:
        self.members = members

    def __repr__(self) -> str:
        return f'Store({", ".join(map(str, self.members))})'

    async def leader(self) -> Program:
        """Wait until a member reports that it is the leader; return its process."""
        leaders: list[Program] = []

        async def is_found() -> bool:
            leaders[:] = [
                process for url, process in self.members.items() if await reports_to_lead(url)
            ]
            return bool(leaders)

        async with asyncio.timeout(START_TIMEOUT):
            await wait_until(is_found)
        return leaders[0]


async def reports_to_lead(url: URL) -> bool:
    """Return whether a member answers, and names itself as the leader."""
    try:
        async with (
            ClientSession(timeout=ClientTimeout(1)) as session,
            session.post(url.with_path('/v3/maintenance/status'), json={}) as response,
        ):
            status = await response.json()
    except (ClientError, TimeoutError):
        return False
    leader: str | None = status.get('leader')
    return leader is not None and leader == status['header']['member_id']


@asynccontextmanager
async def started_consensual(folder: Path) -> AsyncIterator[Store]:
    """Start three processes of `consensual serve`; yield them."""
    async with local_cluster(SIZE, folder) as cluster:
        yield Store({process.url: process for process in cluster.processes})


class EtcdMember(Program):
    """A member of etcd."""

    async def start(self, *arguments: object) -> Self:
        """Start the process; return when it answers clients, or when it has ended."""
        await super().start(*arguments)
        await self.has_printed('ready to serve client requests')
        return self


@asynccontextmanager
async def started_etcd(folder: Path) -> AsyncIterator[Store]:
    """Start three processes of etcd; yield them."""
    urls = [url.origin() for url in free_urls(SIZE)]
    peers = [url.origin() for url in free_urls(SIZE)]
    names = [f'etcd{number}' for number in range(1, SIZE + 1)]
    cluster = ','.join(f'{name}={peer}' for name, peer in zip(names, peers, strict=True))
    members = {}
    for name, url, peer in zip(names, urls, peers, strict=True):
        settings = {
            'name': name,
            'data-dir': folder / name,
            'listen-client-urls': url,
            'advertise-client-urls': url,
            'listen-peer-urls': peer,
            'initial-advertise-peer-urls': peer,
            'initial-cluster': cluster,
        }
        members[url] = EtcdMember(
            ['etcd', *(f'--{key}={value}' for key, value in settings.items())]
        )
    async with killed_at_the_end(*members.values(), timeout=None):
        await asyncio.gather(*(member.start() for member in members.values()))
        yield Store(members)

"""The store in which Patroni keeps the name of the primary: three members of etcd or consensual."""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Protocol

from aiohttp import ClientError, ClientSession, ClientTimeout
from yarl import URL

from consensual.testing.free_ports import free_url
from tests.system.postgresql.processes import Service

SIZE = 3
TIMEOUT = ClientTimeout(1)


class Store(Protocol):
    """A cluster of three processes, one for each host.

    members: the process of each member, by the URL at which it answers etcd's JSON API.
    """

    members: dict[URL, Service]

    async def leader(self) -> URL | None:
        """Return the leader if all members are running and name the same one, else None."""


class Etcd:
    """Three processes of etcd 3.4 or later."""

    def __init__(self, folder: Path) -> None:
        urls = [free_url() for _ in range(SIZE)]
        peers = {f'etcd{number}': free_url() for number in range(1, SIZE + 1)}
        cluster = ','.join(f'{name}={str(url).rstrip("/")}' for name, url in peers.items())
        self.members: dict[URL, Service] = {}
        for url, (name, peer) in zip(urls, peers.items(), strict=True):
            settings = {
                'name': name,
                'data-dir': folder / name / 'data',
                'listen-client-urls': url.origin(),
                'advertise-client-urls': url.origin(),
                'listen-peer-urls': peer.origin(),
                'initial-advertise-peer-urls': peer.origin(),
                'initial-cluster': cluster,
                'log-level': 'warn',
                'logger': 'zap',
            }
            command = ['etcd', *(f'--{key}={value}' for key, value in settings.items())]
            self.members[url] = Service(command, folder / name)

    async def leader(self) -> URL | None:
        """Return the leader if all members are running and name the same one, else None."""
        answers = await ask(self.members, 'POST', '/v3/maintenance/status')
        ids = {answer['header']['member_id']: url for url, answer in answers.items()}
        return agreed([ids.get(answer.get('leader')) for answer in answers.values()])


class Consensual:
    """Three processes of `consensual serve`."""

    def __init__(self, folder: Path) -> None:
        urls = [free_url() for _ in range(SIZE)]
        serve = [sys.executable, '-m', 'consensual', 'serve', '--peers', *urls]
        self.members: dict[URL, Service] = {}
        for number, url in enumerate(urls, start=1):
            data = folder / f'consensual{number}'
            self.members[url] = Service([*serve, '--url', url, '--data-dir', data], data)

    async def leader(self) -> URL | None:
        """Return the leader if all members are running and name the same one, else None."""
        answers = await ask(self.members, 'GET', '/status')
        leaders = [answer['result']['leader'] for answer in answers.values()]
        return agreed([None if leader is None else URL(leader) for leader in leaders])


STORES: dict[str, type[Etcd] | type[Consensual]] = {'etcd': Etcd, 'consensual': Consensual}


async def ask(urls: Sequence[URL] | dict[URL, Any], method: str, path: str) -> dict[URL, Any]:
    """Send a request to several servers; return the answers of those that answer it."""
    answers = {}
    async with ClientSession(timeout=TIMEOUT) as session:
        for url in urls:
            try:
                async with session.request(
                    method, url.with_path(path), json={} if method == 'POST' else None
                ) as response:
                    response.raise_for_status()
                    answers[url] = await response.json(content_type=None)
            except (ClientError, TimeoutError, ValueError):
                continue
    return answers


def agreed(leaders: Sequence[URL | None]) -> URL | None:
    """Return the leader if each of the members names the same one, else None."""
    return leaders[0] if len(leaders) == SIZE and len({*leaders}) == 1 else None

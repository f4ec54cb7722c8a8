"""`Host`: Patroni and PostgreSQL, with ports and a folder of their own."""

import json
import shutil
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from yarl import URL

from consensual.testing.free_ports import free_url
from tests.system.postgresql.processes import Service
from tests.system.postgresql.stores import ask

TTL, LOOP_WAIT, RETRY_TIMEOUT = 20, 5, 7
"""Patroni's timing in seconds, the same for each store. A TTL of 20 s is the shortest that Patroni
accepts. The rule is `loop_wait + 2 * retry_timeout <= ttl`."""


@dataclass(frozen=True)
class Passwords:
    """The passwords of the two users of PostgreSQL that Patroni creates."""

    postgres: str
    replicator: str


class Host:
    """A host of the database.

    replication: Patroni's settings for synchronous replication.
    name: its name in Patroni.
    port: the port of PostgreSQL.
    api: the URL of Patroni's REST API.
    service: its processes.
    """

    def __init__(
        self,
        name: str,
        folder: Path,
        store: Iterable[URL],
        passwords: Passwords,
        replication: Mapping[str, bool],
    ) -> None:
        self.name = name
        self.api = free_url()
        self.port = free_url().port
        self.data = folder / 'data'
        settings = folder / 'patroni.json'
        command = [sys.executable, '-m', 'patroni', settings]
        self.service = Service(command, folder, environment={'HOME': str(folder)})
        settings.write_text(json.dumps(self._settings(store, passwords, replication), indent=2))

    def __repr__(self) -> str:
        return f'Host({self.name})'

    def _settings(
        self, store: Iterable[URL], passwords: Passwords, replication: Mapping[str, bool]
    ) -> dict[str, Any]:
        folder = self.service.folder
        return {
            'scope': 'orders',
            'name': self.name,
            'restapi': {'listen': self.api.authority, 'connect_address': self.api.authority},
            'etcd3': {'hosts': [url.authority for url in store]},
            'bootstrap': {
                'dcs': {
                    'ttl': TTL,
                    'loop_wait': LOOP_WAIT,
                    'retry_timeout': RETRY_TIMEOUT,
                    **replication,
                    'postgresql': {
                        'use_pg_rewind': True,
                        'parameters': {'max_connections': 50, 'shared_buffers': '32MB'},
                    },
                },
                'initdb': [{'encoding': 'UTF8'}, {'locale': 'C'}, 'data-checksums'],
            },
            'postgresql': {
                'listen': f'127.0.0.1:{self.port}',
                'connect_address': f'127.0.0.1:{self.port}',
                'data_dir': str(self.data),
                'bin_dir': str(programs()),
                'pgpass': str(folder / 'pgpass'),
                'authentication': {
                    'superuser': {'username': 'postgres', 'password': passwords.postgres},
                    'replication': {'username': 'replicator', 'password': passwords.replicator},
                },
                'parameters': {'unix_socket_directories': str(folder)},
                'pg_hba': [
                    'local all all scram-sha-256',
                    'host all all 127.0.0.1/32 scram-sha-256',
                    'host replication replicator 127.0.0.1/32 scram-sha-256',
                ],
            },
        }


def programs() -> Path:
    """Return the folder of PostgreSQL's programs. Raises `FileNotFoundError`."""
    found = shutil.which('postgres')
    if found is None:
        raise FileNotFoundError('the program postgres is not on the PATH: install PostgreSQL')
    return Path(found).resolve().parent


async def roles(hosts: Sequence[Host]) -> dict[str, str] | None:
    """Return the role of each host, if all of them agree, and the standbys follow; otherwise None.

    The primary is the `leader`. At least one host is a `sync_standby`, as `synchronous_mode`
    demands; the others are a `replica`.
    """
    answers = await ask([host.api for host in hosts], 'GET', '/cluster')
    views = [
        {
            member['name']: member['role']
            for member in answer['members']
            if member['state'] == ('running' if member['role'] == 'leader' else 'streaming')
        }
        for answer in answers.values()
    ]
    names = {host.name for host in hosts}
    is_agreed = len(views) == len(names) and all(view == views[0] for view in views)
    return views[0] if is_agreed and views[0].keys() == names else None

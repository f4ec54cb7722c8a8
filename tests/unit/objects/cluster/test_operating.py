"""A `Cluster` can be operated like `consensual serve`: addresses, tokens, backups, moved files."""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from aiohttp import ClientSession
from yarl import URL

from consensual import Cluster, command
from consensual.cli.config import Config
from consensual.cli.serve.main import find_database
from consensual.http import Client
from consensual.raft import Problem
from consensual.raft.errors import InvalidParameters, StorageFailed, StorageMismatch
from consensual.storage.backup import write_backup
from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import consensual
from tests.support.objects.clusters import three_nodes

pytestmark = [pytest.mark.asyncio, pytest.mark.more]


@dataclass
class Counter:
    total: int = 0

    @command
    def add(self) -> int:
        self.total += 1
        return self.total


def alone(url: Any, data: Path | None = None, **options: Any) -> Cluster[Counter]:
    return Cluster(url, peers=[url], state=Counter(), data=data, **options)


async def test_node_listens_at_bind() -> None:
    url, bound = free_url(), free_url()
    async with alone(url, bind=bound.authority), Client([bound]) as client:
        assert await client.object(Counter).add() == 1


async def test_client_token_does_not_allow_changes_of_the_cluster() -> None:
    url = free_url()
    tokens = {'token': 'peer', 'client_token': 'client'}
    async with alone(url, None, **tokens), ClientSession() as session:

        async def status(path: str, token: str) -> int:
            headers = {'Authorization': f'Bearer {token}'}
            async with session.post(url / path, headers=headers) as response:
                return response.status

        assert await status('add', 'client') == 200
        assert await status('snapshot', 'client') == 403
        assert await status('snapshot', 'peer') == 200


async def test_nodes_in_all_steps_of_a_rotation_form_a_cluster_and_accept_both_tokens() -> None:
    for tokens in (
        ('old', ['old', 'new']),
        (['old', 'new'], ['new', 'old']),
        (['new', 'old'], 'new'),
    ):
        urls = free_url(), free_url()
        first, second = (
            Cluster(url, peers=urls, state=Counter(), data=None, token=token, heartbeat=0.05)
            for url, token in zip(urls, tokens, strict=True)
        )
        try:
            async with asyncio.timeout(60):
                await asyncio.gather(first.__aenter__(), second.__aenter__())
            for url, accepted in zip(urls, tokens, strict=True):
                for token in [accepted] if isinstance(accepted, str) else accepted:
                    async with Client([url], token=token, timeout=30) as client:
                        await client.object(Counter).add()
        finally:
            await asyncio.gather(first.stop(), second.stop())


async def test_peers_come_from_a_host_name() -> None:
    url = free_url()
    async with Cluster(url, peers_dns=url.host, expect=1, state=Counter(), data=None) as cluster:
        assert cluster.node.status.voters == (url,)


@pytest.mark.parametrize(
    ('url', 'options'),
    [
        ('http://localhost:1', {'peers_dns': '127.0.0.1', 'expect': 1}),
        ('http://127.0.0.1:1', {'peers_dns': 'http://127.0.0.1:1', 'expect': 1}),
        ('http://127.0.0.1:1', {'peers_dns': '127.0.0.1'}),
        ('http://127.0.0.1:1', {'peers': ['http://127.0.0.1:1'], 'bind': '127.0.0.1'}),
        ('http://127.0.0.1:1', {'peers': ['http://127.0.0.1:1'], 'token': ['a', 'b', 'c']}),
        ('http://127.0.0.1:1', {'peers': ['http://127.0.0.1:1'], 'token': []}),
        ('memory://a', {'peers': ['memory://a'], 'bind': ':1'}),
    ],
)
async def test_invalid_settings_are_rejected(url: str, options: dict[str, Any]) -> None:
    with pytest.raises(InvalidParameters):
        Cluster(url, state=Counter(), data=None, **options)


async def test_new_cluster_starts_with_a_backup(tmp_path: Path) -> None:
    async with alone('memory://old') as old:
        await old.state.add()
        write_backup(tmp_path / 'backup', await old.node.operations.back_up())
    urls = 'memory://a', 'memory://b'
    first, second = (
        Cluster(url, peers=urls, state=Counter(), data=None, restore=tmp_path / 'backup')
        for url in urls
    )
    await second.start()
    async with first, second:
        assert await second.state.add() == 2


async def test_missing_backup_is_an_error_and_not_an_empty_cluster(tmp_path: Path) -> None:
    with pytest.raises(StorageFailed, match='there is no file'):
        async with alone('memory://a', restore=tmp_path / 'missing'):
            pass


async def test_readdressed_file_is_found_under_its_former_name(tmp_path: Path) -> None:
    async with alone('memory://old', tmp_path) as old:
        await old.state.add()
    with pytest.raises(StorageMismatch):
        alone('memory://new', tmp_path)
    assert await consensual('storage', 'readdress', tmp_path / 'old.db', 'memory://new') == 0
    new = alone('memory://new', tmp_path)
    await new.start()
    await new.node.operations.solo()
    async with new:
        assert await new.state.add() == 2
    async with alone('memory://new', tmp_path) as again:
        assert await again.state.add() == 3


async def test_old_copy_of_a_member_is_not_taken_for_its_file(tmp_path: Path) -> None:
    """It lacks writes that the member has acknowledged, so it must not vote."""
    async with alone('memory://a', tmp_path) as node:
        await node.state.add()
    (tmp_path / 'a.db').rename(tmp_path / 'before-upgrade.db')
    with pytest.raises(StorageMismatch):
        alone('memory://a', tmp_path)
    assert find_database(Config(URL('memory://a'), tmp_path)) == tmp_path / 'node.db'
    assert not (tmp_path / 'node.db').exists()


async def test_backup_to_restore_may_be_in_the_data_directory(tmp_path: Path) -> None:
    (tmp_path / 'backup.db').touch()
    node = alone('memory://a', tmp_path, restore=tmp_path / 'backup.db')
    assert node.node.status.role == 'detached'


async def test_cluster_lists_the_problems_of_other_members_too() -> None:
    async with three_nodes() as (first, second, _):
        problem = Problem('own', 'It rains.', 'Wait.')
        second.node.add_check(lambda: [problem])
        assert await first.problems() == await second.problems() == [problem]

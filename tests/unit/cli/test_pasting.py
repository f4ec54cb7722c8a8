"""The command line accepts the names and the commands that it prints."""

import shlex
from dataclasses import dataclass, field

import pytest

from consensual import Cluster
from consensual.collections import Cron, Queue
from consensual.raft import Node
from consensual.storage import SQLiteStorage
from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import cluster_served, consensual, nodes_served
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


@pytest.mark.more
async def test_member_is_named_by_host_and_port(capsys) -> None:
    async with nodes_served(2) as (first, second):
        await first.operations.solo()
        url = str(second.url).removesuffix('/')
        for change, output in (
            ('attach', f'attached {url}'),
            ('demote', f'demoted {url}'),
            ('promote', f'promoted {url}'),
            ('transfer', url),
            ('detach', f'detached {url}'),
        ):
            await until(lambda: first.status.stable)
            assert await consensual(change, second.url.authority, '--node', first.url) == 0
            assert capsys.readouterr() == (f'{output}\n', '')


@pytest.mark.parametrize('template', ['{},{}', '{}, {}', '{},{},'])
@pytest.mark.parametrize('is_option', [True, False], ids=['option', 'variable'])
async def test_nodes_can_be_separated_by_commas(template, is_option, monkeypatch) -> None:
    async with cluster_served(1) as (node,):
        nodes = template.format(free_url(), node.url.authority)
        monkeypatch.setenv('CONSENSUAL_NODES', '' if is_option else nodes)
        assert await consensual('status', *['--node', nodes] * is_option) == 0


async def test_password_with_a_comma_stays_hidden(capsys) -> None:
    assert await consensual('probe', '--node', 'http://me:open,sesame@127.0.0.1:1') == 2
    error = capsys.readouterr().err
    assert ('open' in error, 'sesame' in error) == (False, False)


@dataclass
class Shop:
    mails: Queue[str] = field(default_factory=Queue[str])
    cron: Cron = field(default_factory=Cron)


@pytest.mark.more
@pytest.mark.parametrize('name', ['mails', 'cron.runs'])
async def test_suggested_command_resumes_its_queue(name, capsys) -> None:
    url = free_url()
    async with Cluster(url, peers=[url], state=(shop := Shop()), data=None):
        queue = shop.mails if name == 'mails' else shop.cron.runs
        await queue.pause()
        nodes = f'{free_url()},{url}'
        assert await consensual('jobs', 'list', '--queue', name, '--node', nodes) == 0
        _, *words = shlex.split(capsys.readouterr().err.split('`')[1])
        assert await consensual(*words) == 0
        assert not await queue.is_paused()


async def test_storage_takes_the_directory_of_serve(tmp_path, capsys) -> None:
    async with Node.from_url('memory://a', storage=SQLiteStorage(tmp_path / 'node.db')) as node:
        await node.operations.solo()
    assert await consensual('storage', 'inspect', tmp_path) == 0
    assert capsys.readouterr().out.split()[:2] == ['file', str(tmp_path / 'node.db')]

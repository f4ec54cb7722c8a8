"""The command line operates a cluster on another transport through one port."""

import asyncio
import json
from typing import Any

import pytest

from consensual.cli.cluster_status import fetch_learners
from consensual.cli.rest_client import RestClient
from consensual.raft import MessageKind
from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import Output, cluster_served, consensual
from tests.support.waiting import until
from tests.unit.http.other_transport import application, cluster_with_a_port

pytestmark = pytest.mark.asyncio

URLS = ['bus://a', 'bus://b', 'bus://c']
CHANGES = ['attach', 'detach', 'promote', 'demote', 'transfer']


async def test_status_sends_nothing_to_the_url_of_a_member(capsys: Output) -> None:
    requests: list[str] = []
    async with (
        application(requests) as leader,
        cluster_with_a_port([leader, str(free_url())]) as cluster,
    ):
        assert await consensual('status', '--wait', 2, '--json', '--node', cluster.port) == 0
    shown = json.loads(capsys.readouterr().out)
    assert [member['role'] for member in shown['members']] == ['leader', 'follower']
    assert (shown['application'] is not None, requests) == (True, [])


async def test_status_says_who_does_not_reach_a_member_and_why(capsys: Output) -> None:
    async with cluster_with_a_port(URLS) as cluster:
        await cluster.nodes[2].stop()
        assert await consensual('status', '--check', '--node', cluster.port) == 1
    shown = capsys.readouterr().out
    assert 'b has asked c: no reply (the node at bus://c is stopped)' in shown
    assert 'is not responding to b.' in shown


async def test_progress_of_a_new_member_is_relayed() -> None:
    may_catch_up = asyncio.Event()

    class Lagging:
        async def receive(self, *, kind: MessageKind, message: Any) -> Any:
            if kind is MessageKind.APPEND_ENTRIES and message.get('entries'):
                await may_catch_up.wait()
            return await c.receive(kind=kind, message=message)

    async with cluster_with_a_port(URLS) as cluster, RestClient([cluster.port]) as client:
        a, b, c = cluster.nodes
        await a.operations.detach_nodes([c.url])
        await c.operations.reset()
        cluster.network['c'] = Lagging()
        attaching = asyncio.create_task(a.operations.attach_nodes([c.url]))
        await until(lambda: b.status.learners and c.status.role != 'detached')
        learners = await fetch_learners(client)
        may_catch_up.set()
        await attaching
    assert [(each['id'], each['via']) for each in learners] == [('c', 'b')]


async def test_keys_are_written_and_read_through_the_port(capsys: Output) -> None:
    async with cluster_with_a_port(URLS) as cluster:
        assert await consensual('kv', 'put', 'colour', '"red"', '--node', cluster.port) == 0
        assert await consensual('kv', 'get', 'colour', '--node', cluster.port) == 0
    assert 'red' in capsys.readouterr().out


@pytest.mark.parametrize('scheme', ['bus', 'http'])
async def test_member_is_named_by_the_url_of_its_transport(scheme: str) -> None:
    urls = [f'{scheme}://127.0.0.1:{number}/api' for number in (1, 2, 3)]
    async with cluster_with_a_port(urls) as cluster:
        assert await consensual('detach', urls[2], '--node', cluster.port) == 0
        assert len(cluster.nodes[1].status.voters) == 2


@pytest.mark.parametrize('change', CHANGES)
async def test_scheme_that_no_member_has_is_refused(change: str, capsys: Output) -> None:
    async with cluster_with_a_port(URLS) as cluster:
        assert await consensual(change, 'buss://c', '--node', cluster.port) == 2
    assert 'such as bus://a' in capsys.readouterr().err


async def test_host_and_port_name_a_member_but_no_path_is_guessed(capsys: Output) -> None:
    async with cluster_with_a_port([f'ws://127.0.0.1:{it}/api' for it in (1, 2, 3)]) as cluster:
        assert await consensual('detach', '127.0.0.1:3', '--node', cluster.port) == 0
        assert await consensual('attach', '127.0.0.1:4', '--node', cluster.port) == 2
    assert capsys.readouterr().out == 'detached ws://127.0.0.1:3/api\n'


async def test_name_in_place_of_a_url_is_told_where_the_urls_are(capsys: Output) -> None:
    async with cluster_with_a_port(URLS) as cluster:
        assert await consensual('transfer', 'b', '--node', cluster.port) == 2
        assert '`consensual status --json` lists' in capsys.readouterr().err
        assert await consensual('status', '--json', '--node', cluster.port) == 0
    assert '"bus://b"' in capsys.readouterr().out


@pytest.mark.parametrize('url', ['htp://{}', 'http://{}/path'])
@pytest.mark.parametrize('change', CHANGES)
async def test_http_cluster_refuses_other_urls(change: str, url: str, capsys: Output) -> None:
    async with cluster_served(2) as (a, b):
        assert await consensual(change, url.format(b.url.authority), '--node', a.url) == 2
        assert len(a.status.voters) == 2
    assert 'use http://HOST:PORT' in capsys.readouterr().err

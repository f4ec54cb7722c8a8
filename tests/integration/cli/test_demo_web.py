"""The web server of the demo: its files, checks of the origin, orders, and the event stream."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest
from aiohttp.test_utils import TestClient, TestServer

from consensual.cli.demo.network import Network
from consensual.cli.demo.web.controls import Controls
from consensual.cli.demo.web.server import STREAM_LIMIT, Frames, application
from tests.support.http.serving import Answer, Client, ask

pytestmark = pytest.mark.asyncio
PAGE = Path(__file__).parents[3] / 'consensual' / 'cli' / 'demo' / 'web' / 'page'
JSON = {'Content-Type': 'application/json'}


@asynccontextmanager
async def serve_demo() -> AsyncIterator[tuple[Client, Controls]]:
    """Serve a demo without latency; yield a client and the controls of the cluster."""
    controls, ending = Controls(3, heartbeat=0.5), asyncio.Event()  # S1 stays the leader
    await controls.start()
    controls.cluster.network.latency = 0.0
    async with TestClient(TestServer(application(controls, ending)), timeout=None) as client:
        yield client, controls
        ending.set()
    await controls.close()


async def order(client: Client, do: str, **fields: Any) -> Answer:
    """Send an order to the demo, as a button of the page does; return the response."""
    async with client.post('/orders', json={'do': do, **fields}) as response:
        answer = await response.json()
        return Answer(response.status, answer['error'], answer['result'], response.headers)


# files


async def test_only_the_page_is_served_and_it_loads_nothing_from_other_servers() -> None:
    """The Content-Security-Policy forbids external files, and showing the page in a frame."""
    async with serve_demo() as (client, _):
        for path in PAGE.iterdir():
            name = '' if path.name == 'index.html' else path.name
            async with client.get(f'/{name}') as response:
                assert response.status == 200
                assert await response.read() == path.read_bytes()
                assert "frame-ancestors 'none'" in response.headers['Content-Security-Policy']
                assert "default-src 'self'" in response.headers['Content-Security-Policy']
        for other in ('/server.py', '/../server.py', '/%2e%2e/server.py', '/page/main.js'):
            assert (await ask(client, 'GET', other)).status == 404
    text = ''.join(path.read_text(encoding='utf-8') for path in PAGE.iterdir())
    assert 'http://' not in text.replace('http://www.w3.org/2000/svg', '')
    assert 'https://' not in text


# requests from other sites


@pytest.mark.parametrize(
    'headers',
    [
        {'Host': 'evil.example'},
        {'Host': 'evil.example:8765'},
        {'Host': '127.0.0.1.evil.example'},
        {'Host': '10.0.0.1'},
        {'Origin': 'http://evil.example'},
        {'Origin': 'null'},
        {'Origin': 'http://localhost:1'},
        {'Sec-Fetch-Site': 'cross-site'},
        {'Sec-Fetch-Site': 'same-site'},
    ],
    ids=lambda headers: ' '.join(map(': '.join, headers.items())),
)
async def test_requests_from_other_sites_are_refused(headers: dict[str, str]) -> None:
    """Otherwise any web page could change the cluster or read the stream, also by DNS rebinding."""
    async with serve_demo() as (client, controls):
        body = json.dumps({'do': 'cut', 'node': 'S1'})
        refused = await ask(client, 'POST', '/orders', headers=JSON | headers, data=body)
        assert refused.status == 403
        assert (await ask(client, 'GET', '/stream', headers=headers)).status == 403
        assert controls.cluster.network.isolated == set()


async def test_requests_from_the_own_page_and_from_curl_are_accepted() -> None:
    """A browser sends the origin of the page; curl sends none."""
    async with serve_demo() as (client, controls):
        host = f'localhost:{client.port}'
        own = {'Host': host, 'Origin': f'http://{host}', 'Sec-Fetch-Site': 'same-origin'}
        for name, headers in (('S1', own), ('S2', {})):
            body = json.dumps({'do': 'cut', 'node': name})
            done = await ask(client, 'POST', '/orders', headers=JSON | headers, data=body)
            assert done.status == 200
        assert controls.cluster.network.isolated == {'S1', 'S2'}
        # A link on another site can open the page, because that changes nothing.
        async with client.get('/', headers={'Sec-Fetch-Site': 'cross-site'}) as response:
            assert response.status == 200


async def test_order_must_be_small_and_have_the_content_type_json() -> None:
    """Browsers let a form on any site send text/plain without asking the server first."""
    async with serve_demo() as (client, _):
        data = json.dumps({'do': 'enqueue', 'text': 'x'})
        headers = {'Content-Type': 'text/plain'}
        assert (await ask(client, 'POST', '/orders', data=data, headers=headers)).status == 415
        assert (await ask(client, 'POST', '/orders', data=b' ' * 5000, headers=JSON)).status == 413


# orders


INVALID_ORDERS = [
    b'',
    b'{',
    b'\xff',
    b'null',
    b'[]',
    b'[' * 2000,
    b'{}',
    b'{"do": "explode"}',
    b'{"do": "cut"}',
    b'{"do": "cut", "node": 1}',
    b'{"do": "cut", "node": "S1", "hard": true}',
    b'{"do": "cut", "node": "S123456789"}',
    json.dumps({'do': 'enqueue', 'text': 'x' * 25}).encode(),
    b'{"do": "tune", "latency": 0.7, "loss": 0}',
    b'{"do": "tune", "latency": -0.1, "loss": 0}',
    b'{"do": "tune", "latency": NaN, "loss": 0}',
    b'{"do": "tune", "latency": 0.1, "loss": 0.6}',
]


async def test_invalid_order_is_refused_and_changes_nothing() -> None:
    """The response is JSON with an error text. Names, texts, latency and loss have limits."""
    async with serve_demo() as (client, controls):
        before = controls.events.count
        for body in INVALID_ORDERS:
            refused = await ask(client, 'POST', '/orders', data=body, headers=JSON)
            assert refused.status == 400, body
            assert str(refused.error).startswith('invalid order: ')
        assert controls.events.count == before


async def test_error_explains_why_an_order_is_impossible() -> None:
    """These orders are valid, but not in the present state of the cluster."""
    async with serve_demo() as (client, _):
        assert (await order(client, 'cut', node='S7')).error == (
            "unknown node 'S7'; nodes: S1, S2, S3"
        )
        assert (await order(client, 'heal')).error == 'no node is cut off'
        assert (await order(client, 'heal', node='S1')).error == 'S1 is not cut off'
        assert (await order(client, 'restart', node='S1')).error == 'S1 is already running'
        assert (await order(client, 'attach', node='S1')).error is not None
        assert (await order(client, 'kill', node='S2')).error is None
        assert (await order(client, 'kill', node='S2')).error == 'S2 is down: restart it first'
        assert (await order(client, 'enqueue', node='S2')).error is not None
        assert (await order(client, 'kill', node='S1')).error is None
        assert (await order(client, 'kill', node='S3')).error is None
        assert (
            await order(client, 'detach', node='S1')
        ).error == 'there is no leader at the moment'


# event stream


async def test_stream_starts_with_the_whole_state_and_continues_with_changes() -> None:
    async with serve_demo() as (client, controls), client.get('/stream') as stream:
        assert stream.content_type == 'text/event-stream'
        first = json.loads((await stream.content.readline()).removeprefix(b'data: '))
        assert [node['name'] for node in first['picture']['nodes']] == ['S1', 'S2', 'S3']
        assert first['events'][0]['text'] == 'S1 is the leader of term 1'
        await order(client, 'enqueue', text='seen')
        async with asyncio.timeout(60):
            async for line in stream.content:
                if b'"S1: \'seen\': committed and applied"' in line:
                    break
        assert controls.cluster.network.message_count > 0


async def test_number_of_streams_is_limited() -> None:
    """At the limit, the server responds with 503 until another stream has ended."""
    async with serve_demo() as (client, _):
        streams = [await client.get('/stream') for _ in range(STREAM_LIMIT)]
        assert (await ask(client, 'GET', '/stream')).status == 503
        for stream in streams:
            stream.close()
        async with asyncio.timeout(60):
            while True:
                async with client.get('/stream') as response:
                    if response.status == 200:
                        break


async def test_frame_contains_only_what_has_changed() -> None:
    """If nothing has changed, there is no frame."""
    controls = Controls(3)
    frames = Frames(controls)
    controls.events.add('one')
    first = frames.next()
    assert first is not None
    assert [event['text'] for event in json.loads(first)['events']] == ['one']
    assert frames.next() is None
    controls.events.add('two', is_bad=True)
    second = frames.next()
    assert second is not None
    assert set(json.loads(second)) == {'events'}


async def test_heartbeats_are_left_out_first_if_there_are_too_many_messages() -> None:
    """The page must show elections even if the network is busy."""
    network = Network(Random(1))
    network.latency = 0.0
    for kind in ['Heartbeat'] * 5 + ['RequestVote'] + ['Heartbeat'] * 5:
        await network.carry('S1', 'S2', kind, is_reply=False, is_yes=True)
    assert len(network.messages_since(0, limit=20)) == 11
    assert [message.kind for message in network.messages_since(0, limit=10)] == ['RequestVote']
    assert network.messages_since(11, limit=10) == []

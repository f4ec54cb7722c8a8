"""The web server of the demo: its files, checks of the origin, orders, and the event stream."""

import asyncio
import json
import re
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from random import Random
from typing import Any

import pytest
from aiohttp.test_utils import TestClient, TestServer

from consensual.cli import main
from consensual.cli.demo import PORT
from consensual.cli.demo.network import Network
from consensual.cli.demo.web.controls import CALL_LIMIT, HEARTBEAT, NODE_LIMIT, Controls
from consensual.cli.demo.web.picture import picture
from consensual.cli.demo.web.server import STREAM_LIMIT, Frames, application
from tests.http.serving import Answer, Client, ask
from tests.processes.cluster import wait_until

ROOT = Path(__file__).parents[2]
PAGE = ROOT / 'consensual' / 'cli' / 'demo' / 'web' / 'page'
ENQUEUE = {'do': 'enqueue', 'text': 'x'}
LIMIT = 10.0
"""Seconds within which a condition must come true."""

until = partial(wait_until, seconds=LIMIT)


@asynccontextmanager
async def serve_demo(size: int = 3) -> AsyncIterator[tuple[Client, Controls]]:
    """Serve a demo without latency; yield a client and the controls of the cluster."""
    controls, ending = Controls(size, heartbeat=0.05), asyncio.Event()
    await controls.start()
    controls.cluster.network.latency = 0.0
    async with TestClient(TestServer(application(controls, ending)), timeout=None) as client:
        yield client, controls
        ending.set()
    await controls.close()


async def order(client: Client, do: str, **fields: Any) -> Answer:
    """Send an order to the demo, as a button of the page does; return the response."""
    body = json.dumps({'do': do, **fields})
    headers = {'Content-Type': 'application/json'}
    async with client.post('/orders', data=body, headers=headers) as response:
        answer = await response.json()
        return Answer(response.status, answer['error'], answer['result'], response.headers)


def commands(controls: Controls, name: str) -> list[str]:
    """Return the commands in the log of a node."""
    log = next(node['log'] for node in picture(controls)['nodes'] if node['name'] == name)
    return [json.loads(entry.text) for entry in log if entry.kind == 'command']


def events_of(controls: Controls) -> str:
    """Return the texts of all events, one per line."""
    return '\n'.join(event.text for event in controls.events.since(0))


# files


@pytest.mark.asyncio
async def test_page_is_served_and_loads_nothing_from_other_servers() -> None:
    """The Content-Security-Policy forbids external files, and showing the page in a frame."""
    async with serve_demo() as (client, _):
        for path in PAGE.iterdir():
            name = '' if path.name == 'index.html' else path.name
            async with client.get(f'/{name}') as response:
                assert response.status == 200
                assert await response.read() == path.read_bytes()
                assert "frame-ancestors 'none'" in response.headers['Content-Security-Policy']
                assert "default-src 'self'" in response.headers['Content-Security-Policy']
    text = ''.join(path.read_text(encoding='utf-8') for path in PAGE.iterdir())
    assert 'http://' not in text.replace('http://www.w3.org/2000/svg', '')
    assert 'https://' not in text


@pytest.mark.asyncio
async def test_other_files_are_not_served() -> None:
    async with serve_demo() as (client, _):
        for path in ('/server.py', '/../server.py', '/%2e%2e/server.py', '/page/main.js'):
            assert (await ask(client, 'GET', path)).status == 404


@pytest.mark.skipif(find_spec('setuptools') is None, reason='setuptools is not installed')
def test_wheel_contains_the_files_of_the_page(tmp_path: Path) -> None:
    """`build_py` copies the files that go into the wheel."""
    command = [sys.executable, 'setup.py', '-q', 'build_py', '--build-lib', str(tmp_path)]
    subprocess.run(command, cwd=ROOT, check=True, capture_output=True)
    built = tmp_path / PAGE.relative_to(ROOT)
    assert {path.name for path in built.iterdir()} == {path.name for path in PAGE.iterdir()}


# requests from other sites


@pytest.mark.asyncio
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
        kind = {'Content-Type': 'application/json'}
        body = json.dumps({'do': 'cut', 'node': 'S1'})
        refused = await ask(client, 'POST', '/orders', headers=kind | headers, data=body)
        assert refused.status == 403
        assert (await ask(client, 'GET', '/stream', headers=headers)).status == 403
        assert controls.cluster.network.isolated == set()


@pytest.mark.asyncio
async def test_requests_from_the_own_page_and_from_curl_are_accepted() -> None:
    """A browser sends the origin of the page; curl sends none."""
    async with serve_demo() as (client, controls):
        host = f'localhost:{client.port}'
        own = {'Host': host, 'Origin': f'http://{host}', 'Sec-Fetch-Site': 'same-origin'}
        kind = {'Content-Type': 'application/json'}
        for name, headers in (('S1', own), ('S2', {})):
            body = json.dumps({'do': 'cut', 'node': name})
            done = await ask(client, 'POST', '/orders', headers=kind | headers, data=body)
            assert done.status == 200
        assert controls.cluster.network.isolated == {'S1', 'S2'}


@pytest.mark.asyncio
async def test_link_on_another_site_can_open_the_page() -> None:
    """Opening the page changes nothing."""
    headers = {'Sec-Fetch-Site': 'cross-site'}
    async with serve_demo() as (client, _), client.get('/', headers=headers) as response:
        assert response.status == 200


@pytest.mark.asyncio
async def test_order_must_have_the_content_type_json() -> None:
    """Browsers let a form on any site send text/plain without asking the server first."""
    async with serve_demo() as (client, _):
        data = json.dumps(ENQUEUE)
        headers = {'Content-Type': 'text/plain'}
        assert (await ask(client, 'POST', '/orders', data=data, headers=headers)).status == 415


# orders


@pytest.mark.asyncio
@pytest.mark.parametrize(
    'body',
    [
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
    ],
    ids=lambda body: repr(body[:50]),
)
async def test_invalid_order_is_refused_and_changes_nothing(body: bytes) -> None:
    """The response is JSON with an error text. Names, texts, latency and loss have limits."""
    async with serve_demo() as (client, controls):
        before = controls.events.count
        headers = {'Content-Type': 'application/json'}
        refused = await ask(client, 'POST', '/orders', data=body, headers=headers)
        assert refused.status == 400
        assert refused.error is not None
        assert refused.error.startswith('invalid order: ')
        assert controls.events.count == before


@pytest.mark.asyncio
async def test_large_body_is_refused() -> None:
    async with serve_demo() as (client, _):
        headers = {'Content-Type': 'application/json'}
        assert (
            await ask(client, 'POST', '/orders', data=b' ' * 5000, headers=headers)
        ).status == 413


@pytest.mark.asyncio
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


@pytest.mark.asyncio
async def test_killed_node_restarts_with_its_log_and_catches_up() -> None:
    async with serve_demo() as (client, controls):
        await order(client, 'enqueue', text='before')
        await until(
            lambda: all(
                commands(controls, name) == ['before'] for name in controls.cluster.replicas
            )
        )
        await order(client, 'kill', node='S1')
        await until(lambda: picture(controls)['leader'] not in (None, 'S1'))
        await order(client, 'enqueue', text='meanwhile')
        await until(lambda: commands(controls, 'S2') == ['before', 'meanwhile'])
        assert commands(controls, 'S1') == ['before']
        await order(client, 'restart', node='S1')
        await until(lambda: commands(controls, 'S1') == ['before', 'meanwhile'])


@pytest.mark.asyncio
async def test_uncommitted_entry_of_an_isolated_leader_is_overwritten() -> None:
    """The isolated leader is a minority, so it cannot commit the entry (§5.3)."""
    async with serve_demo() as (client, controls):
        await order(client, 'cut', node='S1')
        await order(client, 'enqueue', text='lost', node='S1')
        await until(lambda: picture(controls)['leader'] not in (None, 'S1'))
        await order(client, 'enqueue', text='kept')
        await until(lambda: commands(controls, 'S2') == ['kept'])
        await order(client, 'heal')
        # S1 sends 'lost' to the new leader if its call has not timed out, so 'lost' may follow.
        await until(lambda: commands(controls, 'S1')[:1] == ['kept'])
        await until(lambda: picture(controls)['calls'] == 0)
        await until(lambda: commands(controls, 'S1') == commands(controls, 'S2'))


@pytest.mark.asyncio
async def test_detached_node_is_reset_and_can_be_attached_again() -> None:
    """Without the reset, it could not be attached, because it would not be empty."""
    async with serve_demo() as (client, controls):
        await order(client, 'detach', node='S3')
        await until(lambda: 'detaching S3: it is not a member any more' in events_of(controls))
        await until(lambda: picture(controls)['nodes'][2]['role'] == 'detached')
        assert picture(controls)['nodes'][2]['membership'] == ''
        assert (await order(client, 'detach', node='S3')).error == 'S3 is not a member'
        await order(client, 'attach', node='S3')
        await until(lambda: 'attaching S3: it is a voter' in events_of(controls))
        assert picture(controls)['nodes'][2]['membership'] == 'voter'


@pytest.mark.asyncio
async def test_number_of_nodes_and_of_calls_is_limited() -> None:
    async with serve_demo(NODE_LIMIT - 1) as (client, controls):
        assert (await order(client, 'attach')).error is None
        await until(lambda: f'attaching S{NODE_LIMIT}: it is a voter' in events_of(controls))
        assert (await order(client, 'attach')).error == (
            f'there are {NODE_LIMIT} nodes already, which is the limit'
        )
        await order(client, 'cut', node='S1')
        # An isolated node cannot complete a call, so all of these are in progress.
        answers = [await order(client, 'enqueue', node='S1') for _ in range(CALL_LIMIT + 1)]
        assert [answer.error for answer in answers[:-1]] == [None] * CALL_LIMIT
        assert answers[-1].error == f'{CALL_LIMIT} calls are in progress: wait until one has ended'


# event stream


@pytest.mark.asyncio
async def test_stream_starts_with_the_whole_state_and_continues_with_changes() -> None:
    async with serve_demo() as (client, controls), client.get('/stream') as stream:
        assert stream.content_type == 'text/event-stream'
        first = json.loads((await stream.content.readline()).removeprefix(b'data: '))
        assert [node['name'] for node in first['picture']['nodes']] == ['S1', 'S2', 'S3']
        assert first['events'][0]['text'] == 'S1 is the leader of term 1'
        await order(client, 'enqueue', text='seen')
        async with asyncio.timeout(LIMIT):
            async for line in stream.content:
                if b'"S1: \'seen\': committed and applied"' in line:
                    break
        assert controls.cluster.network.message_count > 0


@pytest.mark.asyncio
async def test_number_of_streams_is_limited() -> None:
    """At the limit, the server responds with 503 until another stream has ended."""
    async with serve_demo() as (client, _):
        streams = [await client.get('/stream') for _ in range(STREAM_LIMIT)]
        assert (await ask(client, 'GET', '/stream')).status == 503
        for stream in streams:
            stream.close()
        async with asyncio.timeout(LIMIT):
            while True:
                async with client.get('/stream') as response:
                    if response.status == 200:
                        break


@pytest.mark.asyncio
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


@pytest.mark.asyncio
async def test_heartbeats_are_left_out_first_if_there_are_too_many_messages() -> None:
    """The page must show elections even if the network is busy."""
    network = Network(Random(1))
    network.latency = 0.0
    for kind in ['Heartbeat'] * 5 + ['RequestVote'] + ['Heartbeat'] * 5:
        await network.carry('S1', 'S2', kind, is_reply=False, is_yes=True)
    assert len(network.messages_since(0, limit=20)) == 11
    assert [message.kind for message in network.messages_since(0, limit=10)] == ['RequestVote']
    assert network.messages_since(11, limit=10) == []


# command line


def test_ctrl_c_stops_the_web_demo_without_output() -> None:
    """The only output is the URL of the page, which the demo prints at its start."""
    with subprocess.Popen(
        [sys.executable, '-m', 'consensual', 'demo', '--web', '--port', '0', '--nodes', '3'],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith('demo: 3 nodes; open http://127.0.0.1:')
        process.send_signal(signal.SIGINT)
        rest, errors = process.communicate(timeout=20)
    assert (process.returncode, rest, errors) == (0, '', '')


def test_port_in_use_is_reported_in_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    with socket.create_server(('127.0.0.1', 0)) as server:
        port = server.getsockname()[1]
        assert main(['demo', '--web', '--port', str(port)]) == 2
    error = capsys.readouterr().err
    assert error.startswith('demo: --web: ')
    assert f'{port}' in error
    assert error.count('\n') == 1


def test_error_without_aiohttp_names_the_extra_to_install(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in [*sys.modules]:
        if name.startswith('consensual.cli.demo.web') or name == 'aiohttp':
            monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, 'aiohttp', None)
    assert main(['demo', '--web']) == 2
    error = capsys.readouterr().err
    assert 'pip install aiohttp prometheus-client' in error
    assert error.count('\n') == 1


@pytest.mark.parametrize(
    'arguments',
    [['--web', '--input', 'file'], ['--web', '--port', '65536'], ['--web', '--port', 'x']],
)
def test_invalid_arguments_are_rejected(arguments: list[str]) -> None:
    """`--web` replicates no file, so it cannot be combined with `--input`."""
    with pytest.raises(SystemExit) as raised:
        main(['demo', *arguments])
    assert raised.value.code == 2


def test_docs_name_the_existing_flags_buttons_and_limits(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The page is docs/demo.md."""
    text = (ROOT / 'docs' / 'demo.md').read_text(encoding='utf-8')
    with pytest.raises(SystemExit):
        main(['demo', '--help'])
    assert set(re.findall(r'--[a-z]+', text)) <= set(
        re.findall(r'--[a-z]+', capsys.readouterr().out)
    )
    drawn = ''.join((PAGE / name).read_text(encoding='utf-8') for name in ('index.html', 'rows.js'))
    buttons = re.findall(r'^\| \*\*(.+?)\*\*', text, re.MULTILINE)
    assert len(buttons) == 9
    assert [name for name in buttons if f'>{name}<' not in drawn and f"'{name}'" not in drawn] == []
    assert f'At most {NODE_LIMIT} nodes, {CALL_LIMIT} calls in progress' in text
    assert f'and {STREAM_LIMIT} open pages' in text
    assert f'heartbeats are {HEARTBEAT} s apart' in text
    assert f'{PORT}' in text

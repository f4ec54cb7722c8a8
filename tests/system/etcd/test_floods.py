"""Floods of frames on the port of the leader cause no election."""

import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.etcd import frames as f
from tests.support.etcd.frames import PREFACE, RANGE, WATCH, Requests, frame
from tests.system.etcd.nodes import Nodes

pytestmark = pytest.mark.long  # on an overloaded machine, there may be elections without a flood

CONNECTIONS, SECONDS = 16, 8


def resets(requests: Requests) -> bytes:
    block = requests.begin(WATCH)[9:]  # only indexes: `flood` has sent the same fields before
    streams = range(requests.stream, requests.stream + 2000, 2)
    requests.stream = streams[-1]
    return b''.join(
        frame(f.HEADERS, block, n, f.END_HEADERS) + frame(f.RESET, bytes(4), n) for n in streams
    )


FLOODS: dict[str, Callable[[Requests], bytes]] = {
    'resets': resets,
    'pings': lambda _: frame(f.PING, bytes(8)) * 2000,
    'settings': lambda _: (f.setting(f.INITIAL_WINDOW, 1) + f.setting(f.INITIAL_WINDOW, 9)) * 1000,
    'windows': lambda _: frame(f.WINDOW_UPDATE, (1).to_bytes(4)) * 2000,
}


def flood(port: int, draw: Callable[[Requests], bytes], end: float) -> int:
    """Send frames as fast as the node takes them, beside 500 open calls; return the bytes."""
    requests, sent = Requests(), 0
    with socket.create_connection(('127.0.0.1', port)) as connection:
        connection.sendall(PREFACE + requests.call(RANGE, key=b'a'))
        connection.sendall(b''.join(requests.begin(WATCH) for _ in range(500)))
        connection.setblocking(False)
        data = b''
        while time.monotonic() < end:
            data = data or draw(requests)
            with suppress(BlockingIOError):
                assert connection.recv(1 << 20), 'the node has closed the connection'
            try:
                size = connection.send(data)
            except BlockingIOError:
                time.sleep(0.01)
            else:
                data, sent = data[size:], sent + size
    return sent


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    """A cluster for one flood: its calls stay open until the node has read all of its frames."""
    with Nodes(tmp_path) as cluster:
        yield cluster


@pytest.mark.parametrize('name', FLOODS)
def test_flood_causes_no_election(nodes: Nodes, name: str) -> None:
    leader = nodes.leader()
    term = nodes.ask(leader, 'maintenance/status')['raftTerm']
    end, times = time.monotonic() + SECONDS, []
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        floods = [
            pool.submit(flood, nodes.ports[leader], FLOODS[name], end) for _ in range(CONNECTIONS)
        ]
        while (start := time.monotonic()) < end:
            assert 'header' in nodes.ask(leader, 'kv/put', {'key': 'YQ=='})
            times.append(time.monotonic() - start)
    sent = sum(each.result() for each in floods)
    print(f'{name}: {sent:,} bytes; {len(times)} writes, slowest {max(times):.2f} s')  # noqa: T201
    assert [nodes.ask(n, 'maintenance/status')['raftTerm'] for n in range(3)] == [term] * 3

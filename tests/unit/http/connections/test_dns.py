"""A name server that does not answer delays only the connections to its names."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from threading import Event
from threading import enumerate as list_threads
from typing import Any

import pytest

from consensual._net.dns import find_addresses
from consensual.etcd.api import EtcdApi
from consensual.etcd.grpc.members import Members
from consensual.http import Client
from consensual.http.client.connection import ClientConnection
from consensual.raft import Node, ReceiverUnavailable, communication
from consensual.testing.conformance.storage.killed_writes import run_in_fork
from consensual.testing.free_ports import free_url
from tests.support.host_names import resolve_names
from tests.support.http.client_clusters import ServedCluster, error_of_calls
from tests.support.http.serving import Open
from tests.support.waiting import until
from tests.unit.http.peers import listening, reply_of, sending_to


class SlowNameServer:
    """Answers each lookup when a test allows it.

    names: the host names that were looked up.
    """

    def __init__(self) -> None:
        self.names: list[str] = []
        self.may_answer = Event()

    def resolve(self, host: str) -> str:
        self.names.append(host)
        self.may_answer.wait()
        return '127.0.0.1'


@pytest.fixture
def name_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowNameServer]:
    server = SlowNameServer()
    resolve_names(monkeypatch, server.resolve)
    earlier = list_threads()
    yield server
    server.may_answer.set()
    for thread in list_threads():
        if thread not in earlier and thread.name == 'consensual job':
            thread.join()  # or the next test could share its lookup


async def find(host: str) -> list[object]:
    """Return the socket addresses of a host at port 80."""
    return [address for *_, address in await find_addresses(host, 80)]


@pytest.mark.asyncio
async def test_attempts_to_connect_to_the_same_host_share_a_lookup(
    name_server: SlowNameServer,
) -> None:
    """Otherwise there would be a further thread after each timeout."""
    for _ in range(3):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(find('node.example'), timeout=0.01)
    lookups = [asyncio.create_task(find('node.example')) for _ in range(2)]
    await asyncio.sleep(0)
    name_server.may_answer.set()
    async with asyncio.timeout(60):
        assert await asyncio.gather(*lookups) == [[('127.0.0.1', 80)]] * 2
        assert name_server.names == ['node.example']
        await find('node.example')
    assert name_server.names == ['node.example', 'node.example']


@pytest.mark.asyncio
async def test_other_hosts_do_not_wait(name_server: SlowNameServer) -> None:
    """An IP address needs no thread, so it is found before another task runs."""
    lookup = asyncio.create_task(find('node.example'))
    await asyncio.sleep(0)
    for host, address in ('127.0.0.1', ('127.0.0.1', 80)), ('::1', ('::1', 80, 0, 0)):
        coroutine = find(host)
        with pytest.raises(StopIteration) as result:
            coroutine.send(None)
        assert result.value.value == [address]
    await until(lambda: name_server.names == ['node.example'])
    lookup.cancel()


@pytest.mark.asyncio
async def test_list_of_the_grpc_addresses_does_not_look_up_names_by_the_event_loop(
    name_server: SlowNameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The loop would use threads that the program needs, and for which it waits when it exits."""
    names_of_loop = []

    async def getaddrinfo(host: str, *_: object, **__: object) -> None:
        names_of_loop.append(host)
        await asyncio.Event().wait()

    async def list_members(_: object) -> dict[str, Any]:
        return {'members': [{'peerURLs': [str(free_url().with_host('localhost'))]}]}

    monkeypatch.setattr(asyncio.get_running_loop(), 'getaddrinfo', getaddrinfo)
    node = Node.from_url('memory://a', sender=communication.Sender([], {}))
    api = EtcdApi(node, Open())
    api.calls = {'/cluster/member/list': list_members}
    api.grpc_port = 2379
    members = Members(node, api, None)
    listing = asyncio.create_task(members.list({}))
    await until(lambda: names_of_loop or name_server.names)
    await members.close()
    await asyncio.gather(listing, return_exceptions=True)
    assert (names_of_loop, name_server.names) == ([], ['localhost'])


async def answer_after_an_hour(name_server: SlowNameServer, patch: pytest.MonkeyPatch) -> None:
    """Let the clock of the event loop jump during a lookup, which then succeeds."""
    await until(lambda: name_server.names)
    loop = asyncio.get_running_loop()
    clock = loop.time
    patch.setattr(loop, 'time', lambda: clock() + 3600)
    name_server.may_answer.set()


@pytest.mark.asyncio(loop_factories=['asyncio'])
async def test_slow_lookup_leaves_a_node_its_time_for_connecting(
    name_server: SlowNameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr('consensual._net.upgrade.LOOKUP_TIMEOUT', None)
    async with listening() as node:
        reply = asyncio.create_task(reply_of(node.url.with_host('localhost')))
        await answer_after_an_hour(name_server, monkeypatch)
        assert await reply == {'a': 1}


@pytest.mark.asyncio(loop_factories=['asyncio'])
async def test_slow_lookup_leaves_a_client_its_time_for_connecting(
    name_server: SlowNameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr('consensual._net.upgrade.LOOKUP_TIMEOUT', None)
    async with ServedCluster(1) as cluster:
        url = cluster.seeds[0].with_host('localhost')
        connection = ClientConnection(url, on_response=lambda _: None, on_update=lambda: None)
        opening = asyncio.create_task(connection.open(None, {}))
        await answer_after_an_hour(name_server, monkeypatch)
        await opening
        assert connection.is_open
        await connection.close()


@pytest.mark.asyncio
async def test_lookup_that_hangs_is_logged_and_named_before_it_ends(
    name_server: SlowNameServer, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr('consensual._net.dns.SLOW_LOOKUP', 0)
    monkeypatch.setattr('consensual.http.peer.sender.SLOW_LOOKUP', 0)
    monkeypatch.setattr('consensual._net.upgrade.LOOKUP_TIMEOUT', None)
    reason = "the DNS lookup of 'localhost' is slow"
    async with listening() as node, sending_to(url := node.url.with_host('localhost')) as send:
        first = asyncio.create_task(send({'a': 1}))
        await until(lambda: reason in caplog.text)
        with pytest.raises(ReceiverUnavailable, match=reason):
            await send({})
        async with Client([url]) as client:
            await error_of_calls(client, reason)
        name_server.may_answer.set()
        assert await first == {'a': 1}


@pytest.mark.asyncio
@pytest.mark.usefixtures('name_server')
async def test_attempt_does_not_wait_for_a_lookup_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr('consensual._net.upgrade.LOOKUP_TIMEOUT', 0.01)
    with pytest.raises(ReceiverUnavailable, match="DNS lookup of 'localhost'"):
        await reply_of(free_url().with_host('localhost'))


@pytest.mark.more
@pytest.mark.filterwarnings('ignore:This process .* is multi-threaded:DeprecationWarning')
def test_forked_process_does_not_wait_for_a_lookup_of_its_parent(
    name_server: SlowNameServer,
) -> None:
    """The thread of that lookup does not exist there."""
    with pytest.raises(TimeoutError):
        asyncio.run(asyncio.wait_for(find('parent.example'), timeout=0.01))

    def find_in_child() -> str:
        name_server.may_answer.set()
        return str(asyncio.run(asyncio.wait_for(find('parent.example'), timeout=60)))

    assert run_in_fork(find_in_child) == "[('127.0.0.1', 80)]"


PROGRAM = """
import asyncio, socket, threading
from consensual import cli
from consensual.http import BlockingClient, Client

look_up = socket.getaddrinfo

def getaddrinfo(host, port, *, flags=0, **options):
    if not flags & socket.AI_NUMERICHOST:
        print('looking up', host, flush=True)
        threading.Event().wait()  # the name server never answers
    return look_up(host, port, flags=flags, **options)

async def call():
    async with Client(SEEDS) as client:
        await client.execute('add', timeout=0.1)

socket.getaddrinfo = getaddrinfo
SEEDS = ['http://a.example:1', 'http://b.example:1']
"""


@pytest.mark.more
@pytest.mark.parametrize(
    'call',
    [
        'asyncio.run(call())',
        "with BlockingClient(SEEDS) as client: client.execute('add', timeout=0.1)",
        "BlockingClient(SEEDS).__enter__().execute('add', timeout=0.1)",
        "cli.main(['status', '--timeout', '0.1', '--node', SEEDS[0]])",
    ],
)
def test_program_ends_while_a_name_server_does_not_answer(call: str) -> None:
    command = [sys.executable, '-c', PROGRAM + call]
    done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    assert 'looking up' in done.stdout

"""Three processes are a cluster over each transport of the examples, and can be operated."""

import asyncio
import json
import shutil
import ssl
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import pytest_asyncio
import trustme
from aiohttp import ClientSession

from consensual.http import BlockingClient, Client
from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import Output, consensual
from tests.support.pages import ROOT, environment
from tests.support.processes.own_transport import Office
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.processes.transport_cluster import (
    LIMIT,
    TOKEN,
    TRANSPORTS,
    Member,
    leader_first,
    running_members,
)
from tests.support.waiting import until

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(sys.platform == 'win32', reason='signals and Unix sockets are needed'),
]


@pytest_asyncio.fixture(params=TRANSPORTS)
async def members(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[list[Member]]:
    async with running_members(request.param, tmp_path) as started:
        yield started


@pytest_asyncio.fixture(params=TRANSPORTS)
async def members_with_ports(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[list[Member]]:
    """Yield the leader first."""
    monkeypatch.setenv('CONSENSUAL_TOKEN', TOKEN)
    async with running_members(request.param, tmp_path, has_ports=True) as started:
        yield await leader_first(started)


async def check_nobody_dialled(members: list[Member]) -> None:
    """Only other nodes may use the URL of a member: it belongs to the application."""
    for member in members:
        assert {*await member.call('requested_paths')} <= {'/raft'}


async def test_no_job_is_lost_by_a_stop_a_kill_and_a_lost_disk(members: list[Member]) -> None:
    jobs = [*range(7_000_000, 7_000_018)]
    leader, *others = await leader_first(members)
    assert await leader.call('has_aiohttp') is not leader.is_unix

    # SIGTERM leaves a snapshot with the last job, and the others have agreed on it.
    await others[0].call('put', jobs[:6])
    leader.process.terminate()
    await asyncio.wait_for(leader.process.communicate(), LIMIT)
    assert str(jobs[5]).encode() in leader.stored_snapshot()
    assert [await other.call('status', 'commands_to_replay') for other in others] == [0, 0]
    await leader.start()

    # The leader is killed while it has a job and the lock.
    leader, *others = await leader_first(members)
    await leader.call('put', jobs[6:12])
    await leader.call('hold')
    for other in others:
        await other.call('work')
    await leader.kill()
    await others[0].call('put', jobs[12:15])

    # It returns without its files.
    shutil.rmtree(leader.folder)
    await leader.start()
    await leader.call('work')
    await leader.call('put', jobs[15:])
    assert 'is installing a snapshot' in leader.log.read_text()

    async def are_all_done() -> bool:
        return [await member.call('local_done') for member in members] == [jobs] * 3

    await until(are_all_done, LIMIT, pause=0.1)


async def test_commands_operate_the_cluster_through_one_port(
    members_with_ports: list[Member], tmp_path: Path, capsys: Output
) -> None:
    a, b, c = members_with_ports

    async def run(*words: object, on: Member = b, status: int = 0) -> str:
        ended = await consensual(*words, '--node', on.port)
        output = capsys.readouterr()
        assert ended == status, (words, output)
        return output.out

    async def list_members() -> dict[str, str]:
        listed = json.loads(await run('status', '--json'))['members']
        return {each['url'].rstrip('/'): each.get('role', each.get('error')) for each in listed}

    await a.call('put', [7_000_000])
    assert 'jobs' in await run('status', '--wait', 3, '--check', '--timeout', 60)
    assert sorted((await list_members()).values()) == ['follower', 'follower', 'leader']
    assert await run('probe', '--ready') == 'ready\n'
    await run('call', 'write', '{"done": [5]}')
    assert await run('call', 'read') == '[5]\n'
    assert 'command write' in await run('describe')
    assert '7000000' in await run('jobs', 'list')
    assert '5' in await run('state', 'done')
    await run('backup', tmp_path / 'backup.db')
    for options in [], ['--all'], ['--accept']:
        assert 'snapshot up to' in await run('snapshot', *options)
    assert 'is the same' in await run('verify')
    assert 'in use' in await run('upgrade')
    async with ClientSession(b.port, headers={'Authorization': f'Bearer {TOKEN}'}) as session:
        for path in '/metrics', '/events':
            async with session.get(path) as response:
                assert (response.status, bool(await response.content.readline())) == (200, True)

    await run('transfer')
    await run('transfer', a.url)
    assert (await list_members())[a.url] == 'leader'
    await run('demote', c.url)
    assert [url.rstrip('/') for url in json.loads(await run('status', '--json'))['replicas']] == [
        c.url
    ]
    await run('promote', c.url)
    for urls, on in ([c.url], b), (['--yes'], c):
        await run('detach', *urls, on=on)
        assert c.url not in await list_members()
        await run('detach', '--reset', '--yes', on=c)
        await run('attach', c.url)
        await run('status', '--wait', 3, '--timeout', 60)
    await check_nobody_dialled([a, b, c])

    await c.kill()
    await run('status', '--check', status=1)
    assert f'call to {c.url} failed' in (await list_members())[c.url]  # the sender's own words
    (file,) = c.folder.glob('*.db')
    assert await consensual('storage', 'inspect', file) == 0
    assert await consensual('storage', 'verify', file) == 0
    copy = shutil.copytree(c.folder, tmp_path / 'copy') / file.name
    assert await consensual('storage', 'readdress', copy, c.url) == 0
    assert 'moved' in await run('storage', 'discard', file, '--url', c.url, '--timeout', 60)

    await a.kill()  # the port stays open without a majority
    await run('solo', '--yes')
    assert await list_members() == {b.url: 'leader'}
    await check_nobody_dialled([b])


async def test_keys_of_a_plain_node_are_used_through_its_port(
    tmp_path: Path, capsys: Output
) -> None:
    ports, exported = [free_url() for _ in range(3)], tmp_path / 'keys.jsonl'

    async def run(*words: object) -> str:
        ended = await consensual(*words, '--node', ports[-1], '--timeout', 60)
        output = capsys.readouterr()
        assert ended == 0, (words, output)
        return output.out

    with TemporaryDirectory() as sockets:  # the path of a socket must be short
        urls = [f'unix://{name}{sockets}/{name}.sock' for name in 'abc']
        command = sys.executable, '-m', 'tests.integration.processes.unix_store'
        nodes = [
            Program([*command, port.port, url, *urls])
            for port, url in zip(ports, urls, strict=True)
        ]
        async with killed_at_the_end(*nodes, timeout=600):
            await asyncio.gather(*(node.start() for node in nodes))
            await run('status', '--wait', 3)
            await run('kv', 'put', 'a', 1)
            await run('kv', 'cas', 'a', 2, '--expected', 1)
            exported.write_text(await run('kv', 'export'))
            await run('kv', 'delete', 'a')
            assert await run('kv', 'range') == ''
            await run('kv', 'import', exported)
            assert await run('kv', 'get', 'a') == '2\n'
            await run('bench', '--seconds', 0.2)


async def test_clients_watch_and_work_through_a_port(members_with_ports: list[Member]) -> None:
    ports = [members_with_ports[-1].port]

    def take_one() -> int:
        with (
            BlockingClient(ports, token=TOKEN, timeout=60) as client,
            client.object(Office).jobs.take() as job,
        ):
            return job

    async with asyncio.timeout(LIMIT), Client(ports, token=TOKEN, timeout=60) as client:
        office, stop = client.object(Office), asyncio.Event()

        async def write(job: int) -> None:
            await office.write([job])
            stop.set()

        await office.jobs.put_many([1, 2])
        assert await asyncio.to_thread(take_one) == 1
        results = aiter(client.watch(office.read))
        assert await anext(results) == []
        await office.jobs.work(write, stop=stop)
        assert await anext(results) == [2]
    await check_nobody_dialled(members_with_ports)


async def test_client_survives_the_kill_of_its_node(members_with_ports: list[Member]) -> None:
    """Only one port runs when the client connects, so that is its node."""
    own, *others = members_with_ports
    for other in others:
        await other.kill()
    ports = [member.port for member in members_with_ports]
    async with Client(ports, token=TOKEN, timeout=60) as client:
        office = client.object(Office)
        await client.query('read', consistency='local')
        for other in others:
            await other.start()
        await leader_first(members_with_ports)
        async with client.lock('report', ttl=60):
            for job in range(10):
                if job == 5:
                    await own.kill()
                await office.jobs.put(job)
        taken = []
        for _ in range(10):
            async with office.jobs.take() as job:
                taken.append(job)
    assert (taken, await others[0].call('count_jobs')) == ([*range(10)], 0)
    await check_nobody_dialled(others)


async def test_job_that_finishes_during_sigterm_is_not_repeated(tmp_path: Path) -> None:
    async with running_members('fastapi', tmp_path) as members:
        leader, other, _ = await leader_first(members)
        await leader.call('put', [1])
        await leader.call('begin_last_job')
        leader.process.terminate()
        await asyncio.wait_for(leader.process.communicate(), LIMIT)
        assert await other.call('count_jobs') == 0
        assert 'shutdown failed' not in leader.log.read_text()


async def test_fastapi_example_runs_with_https(tmp_path: Path) -> None:
    authority = trustme.CA()
    issued = authority.issue_cert('127.0.0.1')
    authority.cert_pem.write_to_path(tmp_path / 'ca.pem')
    issued.cert_chain_pems[0].write_to_path(tmp_path / 'node.pem')
    issued.private_key_pem.write_to_path(tmp_path / 'node.key')
    urls, port = [free_url().with_scheme('https') for _ in range(3)], free_url()
    shared = {
        'PEERS': ' '.join(map(str, urls)),
        'SECRET': 'melon',
        'CERTIFICATE': 'node.pem',
        'KEY': 'node.key',
        'SSL_CERT_FILE': 'ca.pem',
    }
    log = tmp_path / 'log'
    async with AsyncExitStack() as stack:
        output = stack.enter_context(log.open('a'))
        for url in urls:
            own = {'NODE': str(url)} | ({'BIND': port.authority} if url == urls[0] else {})
            process = await asyncio.create_subprocess_exec(
                sys.executable,
                ROOT / 'examples' / 'fastapi_cluster.py',
                stdout=output,
                stderr=output,
                cwd=tmp_path,
                env=environment() | shared | own,
            )
            stack.push_async_callback(process.wait)
            stack.callback(process.kill)
        waiting = 'status', '--wait', 3, '--timeout', LIMIT, '--node', port
        assert await consensual(*waiting) == 0, log.read_text()
        context = ssl.create_default_context(cafile=tmp_path / 'ca.pem')
        async with (
            ClientSession(raise_for_status=True) as session,
            session.post(urls[1] / 'mails', params={'address': 'ada'}, ssl=context) as response,
        ):
            await response.read()
        await until(lambda: 'a mail to ada' in log.read_text(), LIMIT, pause=0.1)

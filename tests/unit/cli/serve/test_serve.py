"""What `serve` does beside the node: it joins a cluster, logs reminders, and compares states."""

import asyncio
import sys
from pathlib import Path

import pytest
from yarl import URL

from consensual.cli.config import Config, Secrets
from consensual.cli.rest_client import RestClient
from consensual.cli.serve import joining, main
from consensual.cli.serve import joining as reminders
from consensual.cli.serve.joining import remind_while_unavailable
from consensual.cli.serve.main import load_state_machine
from consensual.http import Sender
from consensual.machines import KeyValueStore
from consensual.objects.machine import ObjectMachine
from consensual.objects.preparation import keep_prepared
from consensual.raft import Node
from consensual.raft.admin.regular_verification import verify_regularly
from consensual.raft.errors import ProgramOutdated
from consensual.storage.backup import write_backup
from consensual.testing.free_ports import free_url
from tests.support.cluster import NodeCluster, url_of
from tests.support.http.served_cluster import nodes_served
from tests.support.objects.stock import Stock
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio
REMINDER = 10.0
"""Seconds between two reminders in these tests."""


@pytest.fixture(autouse=True)
def _frequent_reminders(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reminders, 'REMINDER', REMINDER)


@pytest.mark.looptime(end=900, idle_timeout=2, noop_cycles=0)
@pytest.mark.more
async def test_only_the_leader_verifies_regularly(caplog: pytest.LogCaptureFixture) -> None:
    """It goes on after a failed attempt."""
    async with NodeCluster('ab') as cluster:
        verifying = [
            asyncio.create_task(verify_regularly(node, 10.0)) for node in cluster.nodes.values()
        ]
        cluster.ledgers['a'].entries.append('wrong')
        await asyncio.sleep(25.0)
        errors = [record.getMessage() for record in caplog.records if record.levelname == 'ERROR']
        assert len([text for text in errors if 'no state has a majority' in text]) == 2
        for task in verifying:
            task.cancel()


@pytest.mark.looptime(end=900, idle_timeout=2, noop_cycles=0)
@pytest.mark.more
async def test_detached_node_logs_reminders_until_it_joins_a_cluster(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A reminder contains the option and the command that bring the node into a cluster.

    A node that is detached later logs that, too.
    """
    async with NodeCluster('a', idle='b') as cluster:
        await cluster['b'].start()
        reminder_task = asyncio.create_task(remind_while_unavailable(cluster['b']))
        await asyncio.sleep(2.5 * REMINDER)
        texts = [
            record.getMessage() for record in caplog.records if 'has no data' in record.getMessage()
        ]
        assert len(texts) == 3  # the first one comes immediately
        for advice in ('consensual attach memory://b', '--peers'):
            assert advice in texts[0]
        assert texts[0].index('--solo') < texts[0].index('lost its data')
        assert await cluster['a'].attach_nodes([url_of('b')]) is None
        caplog.clear()
        await asyncio.sleep(3 * REMINDER)
        assert not caplog.records
        assert await cluster['a'].detach_nodes([url_of('b')]) is None
        await asyncio.sleep(2 * REMINDER)
        reminder_task.cancel()
        await asyncio.wait([reminder_task])
        assert any('was detached' in record.getMessage() for record in caplog.records)


@pytest.mark.more
async def test_new_node_asks_another_member_if_one_is_cut_off(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A member without a majority keeps the request, as it may find a leader later."""
    monkeypatch.setattr(joining, 'JOIN_TIMEOUT', 0.5)
    async with nodes_served(4, election_timeout=1.0) as (cut_off, stopped, member, new):
        assert await cut_off.solo() is None
        assert await cut_off.attach_nodes([stopped.url]) is None
        await stopped.stop()
        await until(lambda: cut_off.status.leader is None)
        assert await member.solo() is None
        await new.start()
        async with RestClient([cut_off.url, member.url]) as client, asyncio.timeout(60):
            await joining.join(new, client)
        assert new.status.cluster_id == member.status.cluster_id


@pytest.mark.looptime(end=900, idle_timeout=2, noop_cycles=0)
async def test_node_with_data_ignores_the_peers_of_a_restore(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """It logs its reminders, even if it is not among these peers."""
    url, other = URL('http://127.0.0.1:1'), URL('http://127.0.0.1:2')
    config = Config(url, tmp_path, peers=(other,), restore=tmp_path / 'backup.db')
    async with NodeCluster('ab') as cluster:
        assert await cluster['a'].detach_nodes([url_of('b')]) is None
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(2 * REMINDER):
                await joining.join_or_create_cluster(cluster['b'], config, Secrets(), None, None)
    assert 'has data but is not in a cluster' in caplog.text


@pytest.mark.parametrize(
    ('function', 'work'),
    [
        ('consensual.raft.admin.duties.verify_regularly', 'comparing the states'),
        ('consensual.objects.preparation.keep_prepared', 'preparing the object'),
    ],
)
async def test_error_of_a_background_task_is_logged_while_the_node_runs(
    function: str,
    work: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The tasks that the shutdown cancels log nothing."""
    error, has_failed = RuntimeError('a bug'), asyncio.Event()

    async def fail(*_: object) -> None:
        asyncio.current_task().add_done_callback(lambda _: has_failed.set())
        raise error

    monkeypatch.setattr(function, fail)
    monkeypatch.setattr('gc.freeze', lambda: None)
    config = Config(free_url(), tmp_path)
    serving = asyncio.create_task(main.serve(config, Secrets(), KeyValueStore()))
    await asyncio.wait_for(has_failed.wait(), 60)
    was_logged = work in caplog.text
    assert serving.cancel()
    await asyncio.wait([serving])
    errors = [record.exc_info[1] for record in caplog.records if record.levelname == 'ERROR']
    assert (was_logged, errors) == (True, [error])


@pytest.mark.skipif(sys.platform == 'win32', reason='Windows needs a privilege for links')
async def test_link_of_a_program_is_used_although_its_target_is_missing(tmp_path: Path) -> None:
    """The disk may not be mounted. The node must not begin with a new file on another disk."""
    link = tmp_path / '127.0.0.1-7000.db'
    link.symlink_to(tmp_path / 'disk' / 'raft.db')
    assert main.find_database(Config(URL('http://127.0.0.1:7000'), tmp_path)) == link


@pytest.mark.looptime(end=900, idle_timeout=2, noop_cycles=0)
async def test_error_in_the_preparation_of_an_object_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """No caller waits for it. Here the node lacks the command that sets the initial state."""
    async with NodeCluster('a') as cluster:
        with pytest.raises(TimeoutError):  # it goes on until the node stops
            await asyncio.wait_for(keep_prepared(cluster['a'], ObjectMachine(Stock())), 60)
    assert (
        "a cannot accept commands for the replicated object: unknown action '@begin'" in caplog.text
    )


async def test_state_machine_is_found_in_the_current_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / 'nearby_shop.py').write_text('class Shop:\n    processors = {}')
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, 'path', [each for each in sys.path if each])
    assert type(load_state_machine('nearby_shop:Shop')).__name__ == 'Shop'


async def test_server_ends_if_it_cannot_restore_its_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would otherwise pass its health check without any data."""
    monkeypatch.setattr('gc.freeze', lambda: None)
    url = free_url()
    async with Sender(url) as sender:
        store = KeyValueStore()
        old = Node.from_url(url, sender=sender, state_machine=store, peers=[url], changes=['fee'])
        async with old:
            await old.execute('put', {'key': 'a', 'value': 1})
            write_backup(tmp_path / 'backup', await old.operations.back_up())
    config = Config(url, tmp_path / 'data', restore=tmp_path / 'backup', heartbeat=0.01)

    with pytest.raises(ProgramOutdated, match='fee'):
        await asyncio.wait_for(main.serve(config, Secrets(), KeyValueStore()), 30)

"""`serve` before the node is in a cluster: invalid arguments, and reminders while it waits."""

import asyncio
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
from yarl import URL

from consensual.cli import joining, main
from consensual.cli.reminders import REMINDER, remind_while_unavailable
from consensual.cli.rest_client import RestClient
from consensual.raft import Node, communication
from consensual.raft.driver.regular_verification import verify_regularly
from consensual.storage import MemoryStorage
from tests.cli.served_cluster import nodes_served
from tests.support.cluster import Cluster, url_of
from tests.support.ledger import Ledger
from tests.support.marks import in_virtual_time


def with_virtual_time(test: Any) -> Any:
    """Apply the marks of `in_virtual_time` to one test; other files apply them to all."""
    for mark in in_virtual_time:
        test = mark(test)
    return test


@pytest.mark.parametrize(
    ('arguments', 'message'),
    [
        ([], 'url is missing'),
        (['--url', 'http://a:1'], 'data-dir is missing'),
        (['--url', 'http://a:1', '--data-dir', 'd', '--config', 'none.toml'], 'none.toml'),
        (['--url', 'http://a:1', '--data-dir', 'd', '--state-machine', 'x'], 'MODULE:FACTORY'),
        (['--url', 'http://a:1', '--data-dir', 'd', '--token-file', 'none'], 'none: No such'),
        (['--url', 'http://0.0.0.0:1', '--data-dir', 'd', '--state-machine', 'x'], '--bind'),
    ],
)
def test_invalid_arguments_are_rejected_before_a_file_is_created(
    arguments: list[str],
    message: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(['serve', *arguments]) == 2
    assert message in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


@with_virtual_time
async def test_only_the_leader_verifies_regularly(caplog: pytest.LogCaptureFixture) -> None:
    """It goes on after a failed attempt."""
    async with Cluster('ab') as cluster:
        verifying = [
            asyncio.create_task(verify_regularly(node, 60.0)) for node in cluster.nodes.values()
        ]
        cluster.ledgers['a'].entries.append('wrong')
        await asyncio.sleep(130.0)
        errors = [record.getMessage() for record in caplog.records if record.levelname == 'ERROR']
        assert len([text for text in errors if 'no state has a majority' in text]) == 2
        for task in verifying:
            task.cancel()


@with_virtual_time
async def test_detached_node_logs_reminders_until_it_joins_a_cluster(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A reminder contains the option and the command that bring the node into a cluster.

    A node that is detached later logs that, too.
    """
    async with Cluster('a', idle='b') as cluster:
        await cluster['b'].start()
        reminder_task = asyncio.create_task(remind_while_unavailable(cluster['b']))
        await asyncio.sleep(2.5 * REMINDER)
        reminders = [
            record.getMessage() for record in caplog.records if 'has no data' in record.getMessage()
        ]
        assert len(reminders) == 3  # the first one comes immediately
        for advice in ('consensual attach memory://b', '--peers'):
            assert advice in reminders[0]
        assert await cluster['a'].attach_nodes([url_of('b')]) is None
        caplog.clear()
        await asyncio.sleep(3 * REMINDER)
        assert not caplog.records
        assert await cluster['a'].detach_nodes([url_of('b')]) is None
        await asyncio.sleep(2 * REMINDER)
        reminder_task.cancel()
        await asyncio.wait([reminder_task])
        assert any('was detached' in record.getMessage() for record in caplog.records)


@with_virtual_time
@pytest.mark.parametrize(('former', 'new'), [('http', 'https'), ('https', 'http')])
async def test_node_whose_url_has_another_scheme_than_before_is_told_to_use_the_former_one(
    former: str, new: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise the log only has errors about certificates, and that it cannot reach itself."""
    storage = MemoryStorage()
    for scheme in (former, new):
        url = URL(f'{scheme}://127.0.0.1:8000')
        sender = communication.Sender([url], {})
        machine = Ledger()
        async with Node.from_url(
            url, sender=sender, state_machine=machine, storage=storage
        ) as node:
            if scheme == former:
                assert await node.solo() is None
            reminding = asyncio.create_task(remind_while_unavailable(node))
            await asyncio.sleep(REMINDER / 2)
            reminding.cancel()
            errors = [it.getMessage() for it in caplog.records if it.levelname == 'ERROR']
            assert len(errors) == (scheme == new)
    assert f'knows it as {former}://127.0.0.1:8000/: start it again with that URL' in errors[0]


@pytest.mark.asyncio
async def test_new_node_asks_another_member_if_one_is_cut_off(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A member without a majority keeps the request, as it may find a leader later."""
    monkeypatch.setattr(joining, 'JOIN_TIMEOUT', 0.5)
    async with nodes_served(4) as (cut_off, stopped, member, new):
        assert await cut_off.solo() is None
        assert await cut_off.attach_nodes([stopped.url]) is None
        await stopped.stop()
        async with aclosing(cut_off.watch()) as statuses:
            async for status in statuses:
                if status.leader is None:
                    break
        assert await member.solo() is None
        await new.start()
        async with RestClient([cut_off.url, member.url]) as client, asyncio.timeout(20):
            await joining.join(new, client)
        assert new.status.cluster_id == member.status.cluster_id

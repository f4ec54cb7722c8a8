"""`status` and `upgrade` say which version is not active yet, and which members it waits for."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from consensual import Cluster, command, http
from consensual.machines import KeyValueStore
from consensual.raft import RELEASE, Node, communication
from consensual.storage import MemoryStorage
from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import Output, consensual
from tests.support.objects.clusters import use_protocol
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.more]

STILL_ACTIVE = 'the previous application version is still active'
ADVICE = 'consensual: start the new version on all members, then run this command again'


@dataclass
class Till:
    cash: int = 0

    @command
    def pay(self, amount: int) -> None:
        self.cash += amount


@dataclass
class WithAttribute(Till):
    total: int = 0


@dataclass
class WithCommand(Till):
    @command
    def empty(self) -> None:
        self.cash = 0


@dataclass
class WithWiderType(Till):
    @command
    def pay(self, amount: int | None) -> None:
        self.cash += amount or 0


class Deployment:
    """Two nodes with `hold`, which can be restarted with another version."""

    def __init__(self, folder: Path) -> None:
        self.urls = [str(free_url()), str(free_url())]
        self.names = [url.removeprefix('http://') for url in self.urls]
        self.clusters: dict[int, Cluster[Any]] = {}
        self._folder = folder

    async def start(self, number: int, kind: type = Till, **options: Any) -> None:
        if number in self.clusters:
            await self.clusters[number].stop()
        url = self.urls[number]
        self.clusters[number] = Cluster(
            url, peers=self.urls, state=kind(), data=self._folder, hold=True, **options
        )
        await self.clusters[number].start()

    async def run(self, *arguments: str) -> int:
        await asyncio.gather(*(each.ready() for each in self.clusters.values()))
        for cluster in self.clusters.values():
            await cluster.node.ensure_linearizable(timeout=60)
        return await consensual(*arguments, '--node', self.urls[0], '--timeout', 60)


@asynccontextmanager
async def deployed(folder: Path) -> AsyncIterator[Deployment]:
    deployment = Deployment(folder)
    try:
        await deployment.start(0)
        await deployment.start(1)
        await asyncio.gather(*(each.ready() for each in deployment.clusters.values()))
        yield deployment
    finally:
        await asyncio.gather(*(each.stop() for each in deployment.clusters.values()))


@pytest.mark.parametrize(
    ('kind', 'changes', 'missing'),
    [
        (Till, ['fee\x1b'], "the change 'fee\\x1b'"),
        (WithAttribute, [], "the attribute 'total'"),
        (WithCommand, [], "the command 'empty'"),
        (WithWiderType, [], "the new type of the parameter 'amount' of 'pay'"),
    ],
)
async def test_new_application_waits_for_a_member_then_is_held_and_then_activated(
    kind: type, changes: list[str], missing: str, tmp_path: Path, capsys: Output
) -> None:
    async with deployed(tmp_path) as deployment:
        late = deployment.names[1]
        await deployment.start(0, kind, changes=changes)
        assert await deployment.run('status') == 0
        assert f'{STILL_ACTIVE} (the new one is waiting for {late})\n' in capsys.readouterr().out
        assert await deployment.run('upgrade') == 1
        out, err = capsys.readouterr()
        assert out == f'in use: consensual {RELEASE}\n'
        lines = ['consensual: nothing was activated', f'consensual: {late} lacks {missing}', ADVICE]
        assert err.splitlines() == lines

        await deployment.start(1, kind, changes=changes)
        assert await deployment.run('status') == 0
        assert (
            f'{STILL_ACTIVE} (the new one is waiting for manual activation)\n'
            in capsys.readouterr().out
        )
        assert await deployment.run('status', '--json') == 0
        assert json.loads(capsys.readouterr().out)['has_inactive_application'] is True

        assert await deployment.run('upgrade') == 0
        assert capsys.readouterr().err == ''
        assert await deployment.run('status') == 0
        assert 'still active' not in capsys.readouterr().out
        assert await deployment.run('upgrade') == 0
        assert (
            'nothing was activated: everything that the members support' in capsys.readouterr().err
        )


async def test_upgrade_that_activates_a_part_names_the_member_that_lacks_the_rest(
    tmp_path: Path, capsys: Output
) -> None:
    async with deployed(tmp_path) as deployment:
        await deployment.start(0, changes=['fee'])
        await deployment.start(1, changes=['fee', 'tax'])
        assert await deployment.run('upgrade') == 1
    assert capsys.readouterr().err.splitlines() == [
        'consensual: only the features that all members support are active',
        f"consensual: {deployment.names[0]} lacks the change 'tax'",
        ADVICE,
    ]


async def test_upgrade_that_is_refused_names_what_each_member_lacks(
    tmp_path: Path, capsys: Output
) -> None:
    """One member has a misspelt flag, so neither version contains the other."""
    async with deployed(tmp_path) as deployment:
        await deployment.start(0, changes=['fee'])
        await deployment.start(1, changes=['fea'])
        assert await deployment.run('upgrade') == 3
    *lacks, error = capsys.readouterr().err.splitlines()
    assert sorted(lacks) == sorted(
        f"consensual: {name} lacks the change '{flag}'"
        for name, flag in zip(deployment.names, ('fea', 'fee'), strict=True)
    )
    assert 'nothing was changed' in error


async def test_new_release_is_not_taken_for_a_new_application(
    tmp_path: Path, capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_protocol(monkeypatch, RELEASE - 1)
    async with deployed(tmp_path) as deployment:
        monkeypatch.undo()
        await deployment.start(0)
        assert await deployment.run('status') == 0
        assert f', protocol version {RELEASE - 1} is still active\n' in capsys.readouterr().out
        assert await deployment.run('upgrade') == 1
    assert f'{deployment.names[1]} lacks protocol version {RELEASE}\n' in capsys.readouterr().err


async def test_node_that_knows_no_commit_yet_shows_no_protocol_version(capsys: Output) -> None:
    """It has restarted without a snapshot, and has held no election yet."""
    port, storage = free_url(), MemoryStorage()

    def make_node() -> Node:
        sender = communication.Sender([], {})
        return Node.from_url(
            'bus://a', sender=sender, processors={}, storage=storage, election_timeout=600
        )

    async with make_node() as node:
        await node.operations.solo()
    async with (
        make_node() as node,
        http.Receiver(node, host=port.host, port=port.port, accepts_peers=False),
    ):
        assert await consensual('status', '--node', port, '--timeout', 60) == 3
    assert capsys.readouterr().out.splitlines()[0].endswith(', no leader')


async def test_new_application_waits_for_a_voter_that_is_down(
    tmp_path: Path, capsys: Output
) -> None:
    async with deployed(tmp_path) as deployment:
        await deployment.clusters[1].stop()
        await deployment.start(0, changes=['fee'])
        await until(lambda: deployment.clusters[0].node.status.voters)
        await consensual('status', '--node', deployment.urls[0], '--timeout', 60)
    assert f'(the new one is waiting for {deployment.names[1]})\n' in capsys.readouterr().out


async def test_member_without_a_port_is_compared_over_the_clusters_transport(
    capsys: Output,
) -> None:
    network: dict[str, Any] = {}

    def make_node(url: str, *changes: str) -> Node:
        sender = communication.Sender([], network)
        node = Node.from_url(
            url, sender=sender, state_machine=KeyValueStore(), changes=changes, election_timeout=60
        )
        communication.Receiver(node, network).start()
        return node

    port = free_url()
    async with make_node('bus://old') as old, make_node('bus://new', 'fee') as new:
        await old.operations.solo()
        await old.operations.attach_nodes([new.url])
        await new.ensure_linearizable(timeout=60)
        async with http.Receiver(new, host=port.host, port=port.port, accepts_peers=False):
            assert await consensual('status', '--node', port, '--timeout', 60) == 0
            assert await consensual('upgrade', '--node', port) == 1
            assert await consensual('status', '--json', '--node', port, '--timeout', 60) == 0
    out, err = capsys.readouterr()
    members = json.loads(out.splitlines()[-1])['members']
    assert ['program' in member for member in members] == [False, False]  # it is long, and internal
    assert f'{STILL_ACTIVE} (the new one is waiting for old)\n' in out
    assert "old lacks the change 'fee'\n" in err

"""An edited argument of a collection takes effect during a rollout, and stays in effect."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial

import pytest

from consensual import Cluster, command
from consensual.collections import Counter, Queue, Semaphore
from consensual.objects.settings import SettingsKeeper
from consensual.storage import MemoryStorage
from consensual.testing import Simulation, settle
from tests.support.objects.shelf import in_virtual_time


class Rollout:
    """The nodes of one cluster. Each keeps its storage in memory across restarts."""

    def __init__(self, stack, make_state):
        self.nodes = {}
        self._stack = stack
        self._make_state = make_state

    async def start(self, name, argument, **options):
        """Start or restart a node, which passes this argument."""
        if name in self.nodes:
            await self.nodes[name].stop()
        url = f'memory://{name}'
        peers = [f'memory://{each}' for each in sorted({*'abc', name})]
        state = self._make_state(argument)
        self.nodes[name] = Cluster(url, peers=peers, state=state, data='unused', **options)
        await self._stack.enter_async_context(self.nodes[name])

    async def remove(self, name):
        node = self.nodes.pop(name)
        await node.node.operations.detach()
        await node.stop()

    async def read_limit(self):
        await asyncio.sleep(5)  # virtual seconds, in which a node could still change the limit
        return await self.nodes[max(self.nodes)].state.free()


@pytest.fixture
def rollout(monkeypatch, tmp_path):
    """Return a context manager that starts the nodes a, b and c with these arguments."""
    storages = {}
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(
        'consensual.storage.SQLiteStorage', lambda file: storages.setdefault(file, MemoryStorage())
    )

    @asynccontextmanager
    async def start(*arguments, make_state=Semaphore):
        async with AsyncExitStack() as stack:
            nodes = Rollout(stack, make_state)
            await asyncio.gather(*map(nodes.start, 'abc', arguments))
            yield nodes

    return start


ROLLOUTS = {
    'old node restarts': 'a1:1 b3:1 c3:1 b1:1 c3:1 c1:1',
    'canary is rolled back': 'a1:1 a3:3 b3:3',
    'half a rollout is rolled back': 'a1:1 b1:1 b3:3 a1:3 a3:3',
    'later edit goes back': 'a1:1 b1:1 c1:1 c3:3 a1:3 a3:3 b3:3',
    'edit overtakes another': 'a1:1 a2:2 b2:2 c3:2 c2:2',
    'resize stays after restarts': '=5:5 a3:5 b3:5 c3:5',
    'resize stays in a rollout': 'a1:1 =5:5 b1:5 c1:5 a1:5',
    'old node joins': 'a1:1 b1:1 c1:1 d3:1 d3:1',
    'nodes are replaced': 'd1:3 -a:3 e1:3 -b:3 -c:1',
    'canary is removed': 'a1:1 -a:3',
}
"""Each step, and the limit after it: `a1` starts a with 1, `=5` resizes, and `-a` removes a."""


@in_virtual_time
@pytest.mark.parametrize('name', ROLLOUTS)
async def test_limit_follows_the_latest_edit(name, rollout, caplog):
    seen = []
    async with rollout(3, 3, 3) as nodes:
        for step in ROLLOUTS[name].split():
            kind, argument = step[:2]
            if kind == '=':
                await nodes.nodes['a'].state.resize(int(argument))
            elif kind == '-':
                await nodes.remove(argument)
            else:
                await nodes.start(kind, int(argument))
            seen.append(f'{kind}{argument}:{await nodes.read_limit()}')
    assert ' '.join(seen) == ROLLOUTS[name]
    assert 'limit stays' not in caplog.text


@in_virtual_time
async def test_edit_is_in_effect_when_the_node_is_ready_although_a_voter_is_down(rollout):
    async with rollout(3, 3, 3) as nodes:
        await nodes.nodes['c'].stop()
        await nodes.start('a', 1)
        assert nodes.nodes['a'].state.limit == 1


@in_virtual_time
async def test_argument_of_a_replica_has_no_effect(rollout):
    async with rollout(3, 3, 3) as nodes:
        await nodes.start('d', 3, voter=False)
        await nodes.start('d', 1, voter=False)
        assert nodes.nodes['d'].state.limit == 3


@asynccontextmanager
async def start_earlier_release(rollout, limit):
    """Start nodes that do not announce their arguments until they are restarted."""

    async def do_nothing(_):
        pass

    with pytest.MonkeyPatch.context() as earlier_release:
        earlier_release.setattr(SettingsKeeper, 'catch_up', do_nothing)
        async with rollout(limit, limit, limit) as nodes:
            earlier_release.undo()
            yield nodes


@in_virtual_time
async def test_limit_from_an_earlier_release_stays_until_the_next_edit(rollout, caplog):
    """Without an announcement, an edit looks like the result of `resize`."""
    async with start_earlier_release(rollout, 3) as nodes:
        await nodes.nodes['a'].state.resize(5)
        for name in 'abc':
            await nodes.start(name, 3)
        assert await nodes.read_limit() == 5
        assert caplog.text.count('call resize(limit=3) once') == 1
        await nodes.start('b', 1)
        assert await nodes.read_limit() == 1


@in_virtual_time
async def test_argument_that_prevails_is_deployed_if_the_first_ones_differ(rollout):
    async with start_earlier_release(rollout, 3) as nodes:
        for name, limit in ('a', 1), ('b', 3), ('b', 1):
            await nodes.start(name, limit)
        assert await nodes.read_limit() == 1


@dataclass
class Raising(Semaphore):
    @command
    def resize(self, limit: int) -> None:
        raise PermissionError(limit)


@dataclass
class WithReason(Semaphore):
    @command
    def resize(self, limit: int, reason: str) -> str:
        self.limit = limit
        return reason


@in_virtual_time
@pytest.mark.parametrize('subclass', [Raising, WithReason])
async def test_node_runs_and_logs_one_error_if_a_subclass_refuses_the_edit(
    subclass, rollout, caplog
):
    async with rollout(3, 3, 3, make_state=subclass) as nodes:
        await nodes.start('a', 1)
        assert await nodes.read_limit() == 3
    assert caplog.text.count('could not apply an edited setting') == 1


@in_virtual_time
async def test_edit_changes_only_its_own_setting_of_a_queue(rollout):
    async with rollout(3, 3, 3, make_state=lambda size: Queue[int](max_size=size)) as nodes:
        await nodes.nodes['a'].state.configure(max_attempts=9)
        await nodes.start('a', None)
        queue = nodes.nodes['a'].state
        assert (queue.max_size, queue.max_attempts) == (None, 9)


@dataclass
class Shop:
    visits: Counter = field(default_factory=Counter)


@dataclass
class ShopWithTills(Shop):
    tills: Semaphore = field(default_factory=lambda: Semaphore(3))


@in_virtual_time
async def test_new_part_gets_the_argument_that_replaces_its_default(rollout):
    def make_shop(limit):
        return Shop() if limit is None else ShopWithTills(tills=Semaphore(limit))

    async with rollout(None, None, None, make_state=make_shop) as nodes:
        for name in 'abc':
            await nodes.start(name, 1)
        await asyncio.sleep(5)
        assert await nodes.nodes['a'].state.tills.free() == 1


def test_edit_takes_effect_in_a_simulation():
    with Simulation(partial(Semaphore, 3), seed=1) as simulation:
        a, b, _ = simulation.start_cluster(3)
        a.restart_with(partial(Semaphore, 1))
        settle(simulation)
        b.restart()
        settle(simulation)
        assert (a.machine.limit, b.machine.limit) == (1, 1)

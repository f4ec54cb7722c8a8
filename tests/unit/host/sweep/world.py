"""Real nodes in virtual time, whose user-supplied parts can fail at any call."""

import asyncio
import gc
import selectors
from collections import Counter
from contextlib import suppress
from itertools import count
from random import Random

from consensual.raft import ConsensualError, Node, communication
from consensual.storage import MemoryStorage

URLS = ['memory://a', 'memory://b', 'memory://c']
LATENCY = 0.001
TIME_LIMIT = 200.0
"""Virtual seconds after which a scenario counts as hanging."""


class Turns(selectors.SelectSelector):
    """Moves a clock instead of waiting. An event loop calls `select` once in each turn."""

    now = 1.0
    on_turn = None  # returns whether it has scheduled a callback

    def select(self, timeout=None):
        is_busy = self.on_turn is not None and self.on_turn()
        self.now += 1e-7 if is_busy or timeout == 0 else timeout or TIME_LIMIT
        assert self.now < TIME_LIMIT, 'the scenario hangs'
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    def __init__(self, turns):
        super().__init__(turns)
        self._turns = turns

    def time(self):
        return self._turns.now

    def run_in_executor(self, _, job, *arguments):
        async def run():
            await asyncio.sleep(LATENCY)
            return job(*arguments)

        return self.create_task(run())


class Injected(OSError):
    """The error of a failing part."""


async def raise_error():
    await asyncio.sleep(0)
    raise Injected


async def leak_cancellation():
    raise asyncio.CancelledError


async def fail_in_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(raise_error())


async def survive_failed_group():
    with suppress(ExceptionGroup):
        await fail_in_group()


class World:
    """Runs one scenario, and checks afterwards that nothing has leaked.

    faults: by part and number of its call, an async function to await, or an exception to raise.
    """

    def __init__(self, faults=(), *, is_eager=False):
        self.faults = dict(faults)
        self.network = {}
        self.hosts = []
        self.acknowledged = []
        self.items = count()
        self.failures = []  # the errors with which nodes have stopped, or have refused to start
        self._raised = []
        self._calls = Counter()
        self._turns = Turns()
        self._is_eager = is_eager

    def run(self, scenario, *arguments):
        unhandled = []
        with asyncio.Runner(loop_factory=lambda: VirtualLoop(self._turns)) as runner:
            runner.get_loop().set_exception_handler(lambda _, it: unhandled.append(it))
            if self._is_eager:
                runner.get_loop().set_task_factory(asyncio.eager_task_factory)
            result = runner.run(self._run_and_stop(scenario(self, *arguments)))
        gc.collect(1)  # a task reports a forgotten exception when it is collected
        # Outside a turn of the node, asyncio itself reports the error of an observer.
        assert all(it.get('exception') in self._raised for it in unhandled), unhandled
        assert self.faults == {}, 'the scenario has not reached these calls'
        return result

    async def _run_and_stop(self, scenario):
        result = await scenario
        for host in reversed(self.hosts):
            await host.stop()
        await self.check_nothing_runs()
        return result

    async def check_nothing_runs(self):
        await asyncio.sleep(1)  # a cancelled entry lets its load finish
        assert asyncio.all_tasks() == {asyncio.current_task()}
        assert not any(host.is_open for host in self.hosts)

    def reach(self, part):
        """Count a call of a plain function, and fail if that is due."""
        if error := self._take_fault(part):
            self._raised.append(error())
            raise self._raised[-1]

    async def reach_async(self, part):
        if fail := self._take_fault(part):
            await fail()
        await asyncio.sleep(LATENCY)

    def _take_fault(self, part):
        self._calls[part] += 1
        return self.faults.pop((part, self._calls[part]), None)

    async def cancel_at(self, turn, call):
        """Cancel a call after that many turns of the loop. Return False if it has ended before."""
        task, turns = asyncio.create_task(call), count()
        self._turns.on_turn = lambda: next(turns) == turn and task.cancel()
        await asyncio.wait([task])
        self._turns.on_turn = None
        if task.cancelling():
            assert task.cancelled(), 'the cancellation was swallowed'
        else:
            assert task.result() is None
        return task.cancelled()

    def add_hosts(self, number, **options):
        self.hosts = [Host(self, url, options) for url in URLS[:number]]
        return self.hosts

    async def check_cluster_works(self):
        """Each node must accept a command, and have each acknowledged one once and in order."""
        for host in self.hosts:
            await self._persist(host.add)
        for host in self.hosts:
            await self._persist(lambda host=host: host.node.ensure_linearizable())
            assert [it for it in host.machine.items if it in self.acknowledged] == self.acknowledged

    async def _persist(self, call):
        """Repeat a call, and replace the nodes that say that they have failed, but no others."""
        while True:
            for host in self.hosts:
                if failure := host.node.status.failure:
                    self.failures.append(failure)
                    await host.restart()
            with suppress(ConsensualError):
                return await call()
            await asyncio.sleep(0.1)


class Host:
    """One node. This object is also its storage and its observer."""

    def __init__(self, world, url, options):
        self.is_open = False
        self._world = world
        self._url = url
        self._options = options
        self._disk = MemoryStorage()
        self._random = Random(url)
        self._make_node()

    def _make_node(self):
        self.machine = Machine(self._world)
        self.node = Node.from_url(
            self._url,
            sender=Sender(self._world),
            state_machine=self.machine,
            storage=self,
            random=self._random,
            **self._options,
        )
        self.node.observe(self)
        self._receiver = communication.Receiver(self.node, self._world.network)

    async def start_node(self):
        try:
            await self.node.start()
        except (ConsensualError, ExceptionGroup) as error:
            self._world.failures.append(repr(error))
            await self.node.start()
        self._receiver.start()

    async def stop(self):
        with suppress(Injected, ExceptionGroup):  # raised by `close`
            await self.node.stop()
        self._receiver.stop()

    async def restart(self):
        await self.stop()
        self._make_node()
        await self.start_node()

    async def add(self):
        await self.node.execute('add', item := next(self._world.items))
        self._world.acknowledged.append(item)

    # The storage.

    async def load(self):
        await self._world.reach_async('storage.load')
        self.is_open = True
        return self._disk.load()

    async def write(self, write):
        await self._world.reach_async('storage.write')
        self._disk.write(write)

    async def close(self):
        self.is_open = False
        self._disk.close()
        await self._world.reach_async('storage.close')

    # The observer.

    def written(self, *_):
        self._world.reach('observer')

    election_begun = entries_committed = commands_applied = snapshot_taken = written


class Machine:
    def __init__(self, world):
        self.items = []
        self.processors = {'add': self._append}
        self._world = world

    async def _append(self, item):
        self.items.append(item)
        await self._world.reach_async('processor')

    def snapshot(self):
        return self.items

    def restore(self, items):
        self.items = items

    def reset(self):
        self.items = []


class Sender(communication.Sender):
    def __init__(self, world):
        super().__init__([], world.network)
        self._world = world

    async def send(self, **arguments):
        await self._world.reach_async('sender')
        return await super().send(**arguments)

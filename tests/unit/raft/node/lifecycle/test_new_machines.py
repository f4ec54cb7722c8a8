"""A node refuses a state machine that is reused, is filled, or leaves its processors behind."""

from collections import Counter, deque
from collections.abc import Callable
from functools import wraps
from types import ModuleType
from typing import Any
from unittest import mock

import pytest

from consensual.raft import CommandHandler, Node, communication
from consensual.raft.errors import ConsensualError, InvalidParameters, StorageLocked
from consensual.storage import MemoryStorage
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time

URL = 'memory://a'


def make_node(machine: Any, storage: MemoryStorage | None = None, **options: Any) -> Node:
    sender = communication.Sender([], {})
    return Node.from_url(
        URL, sender=sender, state_machine=machine, storage=storage, peers=[URL], **options
    )


class Words:
    """`reset` and `restore` replace the list. `files` stands for data outside the machine."""

    def __init__(self, *words: str, seed: tuple[str, ...] = ()) -> None:
        self.words = list(words)
        self.seed = seed
        self.files = ['large value']
        self.processors: dict[str, Any] = {'say': self.say}

    def say(self, word: str) -> None:
        self.words.append(word)

    def reset(self) -> None:
        self.words = list(self.seed)
        self.files.clear()

    def snapshot(self) -> Any:
        return {'words': list(self.words)}

    def restore(self, value: Any) -> None:
        self.words = value['words']


class Slots:
    """It has no snapshots, and allows no weak reference."""

    __slots__ = 'processors', 'words'

    def __init__(self) -> None:
        self.words: list[str] = []
        self.processors = {'say': self.words.append}

    def reset(self) -> None:
        self.words.clear()


@pytest.mark.parametrize('cls', [Words, Slots])
async def test_machine_of_another_node_is_refused(cls: type) -> None:
    machine, storage = cls(), MemoryStorage()
    async with make_node(machine, storage) as first:
        await first.execute('say', 'x')
    with pytest.raises(InvalidParameters, match='used by another Node'):
        await make_node(machine, storage).start()
    async with first:  # the refused node has released the storage
        await first.execute('say', 'y')
    assert machine.words == ['x', 'y']


async def test_machine_of_a_node_that_could_not_start_is_still_new() -> None:
    machine, storage = Words(), MemoryStorage()
    async with make_node(Words(), storage):
        with pytest.raises(StorageLocked):
            await make_node(machine, storage).start()
    async with make_node(machine, storage) as node:
        await node.execute('say', 'x')
    assert machine.words == ['x']


async def test_filled_machine_is_refused_and_keeps_its_data() -> None:
    machine = Words('old')
    with pytest.raises(InvalidParameters, match=r'has data that its reset\(\) removes'):
        await make_node(machine).start()
    assert machine.words == ['old']


async def test_machine_may_have_the_data_to_which_it_resets() -> None:
    machine = Words('seed', seed=('seed',))
    async with make_node(machine) as node:
        await node.execute('say', 'x')
    assert machine.words == ['seed', 'x']


class NeedsAWord(Words):
    def snapshot(self) -> Any:
        return {'words': list(self.words), 'last': self.words[-1]}


@pytest.mark.parametrize('cls', [Words, NeedsAWord])
async def test_start_does_not_reset_a_blank_machine(cls: type) -> None:
    machine = cls()
    async with make_node(machine) as node:
        await node.execute('say', 'x')
    assert machine.files == ['large value']


class Shelf:
    def __init__(self, words: list[str]) -> None:
        self.words = words


class Facade:
    def __init__(self, machine: Words) -> None:
        self.machine = machine

    def say(self, word: str) -> None:
        self.machine.words.append(word)


class Rebuilt(Words):
    """Each `reset` and `restore` builds all these objects again."""

    def __init__(self) -> None:
        super().__init__()
        self.build()

    def build(self) -> None:
        self.shelf = Shelf([])
        self.facade = Facade(self)
        self.queries = {'count': self.words.count}

    def reset(self) -> None:
        super().reset()
        self.build()

    def restore(self, value: Any) -> None:
        super().restore(value)
        self.build()


def traced(function: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return wraps(function)(lambda word: function(word))  # noqa: PLW0108 - a wrapper


REBOUND: dict[str, Callable[[Rebuilt], Any]] = {
    'method': lambda machine: machine.words.append,
    'nested': lambda machine: machine.shelf.words.append,
    'with options': lambda machine: CommandHandler(machine.words.append),
    'decorated': lambda machine: traced(machine.words.append),
}


async def restart_from_a_snapshot(machine: Words, **options: Any) -> None:
    """Let the machine restore the word 'x', and then apply 'y'."""
    storage = MemoryStorage()
    first = Words()
    first.processors['other'] = first.say
    async with make_node(first, storage) as node:
        await node.execute('say', 'x')
        await node.take_snapshot()
    async with make_node(machine, storage, **options) as node:
        await node.execute('other', 'y')


@pytest.mark.parametrize('is_passed_separately', [False, True])
@pytest.mark.parametrize('bind', REBOUND.values(), ids=list(REBOUND))
async def test_node_stops_if_restore_replaces_the_object_of_a_processor(
    bind: Callable[[Rebuilt], Any], is_passed_separately: bool
) -> None:
    machine = Rebuilt()
    processors: dict[str, Any] = {}
    (processors if is_passed_separately else machine.processors)['other'] = bind(machine)
    with pytest.raises(
        ConsensualError, match=r"restore\(\) .* replaced self\..*words, but 'other'"
    ):
        await restart_from_a_snapshot(machine, processors=processors)


async def test_node_stops_if_restore_replaces_the_object_of_a_query() -> None:
    machine: Any = Words()
    machine.processors['other'] = machine.say
    machine.queries = {'count': machine.words.count}
    with pytest.raises(ConsensualError, match=r"replaced self\.words, but 'count'"):
        await restart_from_a_snapshot(machine)


async def test_node_stops_if_reset_replaces_the_object_of_a_processor() -> None:
    machine = Words()
    machine.processors['say'] = machine.words.append
    async with make_node(machine) as node:
        await node.execute('say', 'x')
        await node.operations.leave()
        with pytest.raises(ConsensualError, match=r'reset\(\) of Words has replaced self\.words'):
            await node.operations.reset()


async def test_start_is_refused_if_its_own_reset_replaces_the_object_of_a_processor() -> None:
    machine = Words('seed', seed=('seed',))
    machine.processors['say'] = machine.words.append
    with pytest.raises(InvalidParameters, match=r'reset\(\) of Words has replaced self\.words'):
        await make_node(machine).start()


async def test_restore_may_rebuild_a_facade_and_the_queries() -> None:
    machine = Rebuilt()
    machine.processors['other'] = machine.facade.say
    await restart_from_a_snapshot(machine)
    assert machine.words == ['x', 'y']


# `processors=` beside a machine with snapshots.


@pytest.mark.parametrize(
    'processor',
    [[].append, set().add, deque().appendleft, Counter().update, CommandHandler({}.update)],
    ids=['list', 'set', 'deque', 'subclass', 'handler'],
)
async def test_processor_that_writes_outside_the_snapshot_is_refused(
    processor: Any,
) -> None:
    with pytest.raises(InvalidParameters, match=r"'note' writes to a \w+ outside the state"):
        make_node(Words(), processors={'note': processor})


async def test_processor_may_write_where_a_snapshot_can_reach() -> None:
    captured: list[str] = []

    class Shelves(Words):
        def snapshot(self) -> Any:
            return [self.rows, captured]

    machine = Shelves()
    machine.rows = {'top': [[]]}
    processors = {'nested': machine.rows['top'][0].append, 'captured': captured.append}
    assert processors.keys() < make_node(machine, processors=processors).processors.keys()


SETTINGS = ModuleType('settings')
SETTINGS.notes = []
NOTES: list[str] = []


def copy_notes() -> list[str]:
    return list(NOTES)


@pytest.mark.parametrize(
    ('snapshot', 'notes'),
    [
        (lambda self: self.notes, None),
        (lambda self: self.copy_notes(), NOTES),
        (lambda _: copy_notes(), NOTES),
        (lambda _: SETTINGS.notes, SETTINGS.notes),
        (lambda _: list(NOTES for _ in 'a'), NOTES),  # noqa: C400 - always nested code
    ],
    ids=['class attribute', 'method', 'function', 'module', 'nested code'],
)
async def test_processor_may_write_what_a_snapshot_reads_by_name(snapshot: Any, notes: Any) -> None:
    members = {'snapshot': snapshot, 'notes': [], 'copy_notes': staticmethod(copy_notes)}
    machine = type('Machine', (Words,), members)()
    processors = {'note': (machine.notes if notes is None else notes).append}
    assert 'note' in make_node(machine, processors=processors).processors


class Mailer:
    def send(self, _parameters: Any) -> None:
        pass


class Proxy:
    """Has every attribute, even `__wrapped__`, as the proxies of RPC libraries do."""

    def __getattr__(self, name: str) -> 'Proxy':
        if name in ('check', 'decode'):
            raise AttributeError(name)
        return Proxy()

    def __call__(self, _parameters: Any) -> str:
        return 'sent'


def patched_method() -> Any:
    with mock.patch.object(Mailer, 'send', autospec=True, return_value='sent'):
        return Mailer().send


def method_of_a_mock() -> Any:
    send = mock.create_autospec(Mailer, instance=True).send
    send.return_value = 'sent'
    return send


@pytest.mark.parametrize('action', ['send', 'expire'])
@pytest.mark.parametrize(
    'make',
    [
        patched_method,
        method_of_a_mock,
        lambda: mock.Mock(spec=lambda _: None, return_value='sent'),
        Proxy,
    ],
)
async def test_mock_or_proxy_may_be_a_processor(make: Any, action: str) -> None:
    machine = Words()
    machine.processors[action] = make()
    async with make_node(machine, processors={'other': make()}) as node:
        await node.solo()
        assert [await node.execute(action), await node.execute('other')] == ['sent', 'sent']


async def test_processor_may_read_outside_the_machine() -> None:
    assert 'rate' in make_node(Words(), processors={'rate': {'EUR': 1}.get}).processors


async def test_processor_may_write_outside_a_machine_without_snapshots() -> None:
    assert 'note' in make_node(Slots(), processors={'note': [].append}).processors


async def test_machine_is_trusted_with_its_own_processors() -> None:
    machine = Words()
    machine.processors['note'] = [].append
    assert 'note' in make_node(machine).processors

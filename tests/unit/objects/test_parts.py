"""Parts compose: they are generic, they nest, and one command can change several of them."""

import asyncio
from dataclasses import dataclass, field, make_dataclass
from typing import Generic, Optional, TypeVar

import pytest

from consensual import (
    BlockingCluster,
    Cluster,
    after_migration,
    at_caller,
    command,
    context,
    direct,
    query,
)
from consensual.objects import Metric, metrics
from consensual.objects.attributes import NoState
from consensual.objects.machine import ObjectMachine
from consensual.raft import Context
from consensual.raft.errors import InvalidParameters, ProcessorFailed, WaitingInsideProcessor
from consensual.raft.schema.compatibility import find_missing
from consensual.testing import Simulation, check_commands
from tests.support.objects.clusters import one_node, three_nodes
from tests.support.objects.machines import apply, started
from tests.support.objects.migrating import back_up, check_refusal, start
from tests.unit.objects.part_upgrades import upgrade

T = TypeVar('T')


@dataclass
class Mail:
    to: list[str]


@dataclass
class Stack(Generic[T]):
    limit: int = 10
    items: list[T] = field(default_factory=list)

    @command
    def push(self, item: T) -> int:
        self.items.append(item)
        return context().index

    @query
    def top(self) -> T:
        return self.items[-1]


class Mails(Stack[Mail]):
    pass


class Hidden:
    def __init__(self):
        self.count = bytearray(1)

    @command
    def touch(self) -> int:
        self.count[0] += 1
        return self.count[0]

    def snapshot(self):
        return self.count[0]

    def restore(self, value):
        self.count[0] = value


@dataclass
class Office:
    inbox: Stack[Mail] = field(default_factory=Stack)
    hidden: Hidden = field(default_factory=Hidden)
    visits: int = 0

    @command
    def empty(self) -> None:
        self.inbox = Stack()


@dataclass
class Company:
    office: Office = field(default_factory=Office)
    archive: Stack[Mail] = field(default_factory=Stack)
    sent: int = 0

    @command
    def send(self, mail: Mail) -> Mail:
        direct(self.office.inbox.push)(mail)
        direct(self.archive.push)(mail)
        self.sent += 1
        return direct(self.archive.top)()

    @command
    def send_wrongly(self, mail: Mail) -> None:
        self.archive.push(mail)

    @query
    def latest(self) -> Mail:
        return direct(self.archive.top)()

    @query
    def change_in_a_query(self) -> None:
        direct(self.archive.push)(Mail([]))


MAIL = Mail(['ann'])


@pytest.mark.asyncio
@pytest.mark.looptime
@pytest.mark.parametrize('make', [Stack[Mail], Mails])
async def test_generic_state_has_the_types_of_its_arguments(make) -> None:
    async with one_node(make()) as cluster:
        await cluster.state.push(MAIL)
        assert await cluster.state.top() == MAIL
        with pytest.raises(InvalidParameters, match='item'):
            await cluster.state.push(1)
        await cluster.node.take_snapshot()


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_one_command_changes_its_object_and_parts_at_any_depth() -> None:
    async with three_nodes(Company) as (a, b, _):
        assert await a.state.send(MAIL) == MAIL
        assert await b.state.office.inbox.top() == await b.state.latest() == MAIL
        assert await b.state.office.hidden.touch() == 1
        await b.node.take_snapshot()  # it would fail if both stacks had the same object
        assert b.state.sent == 1


def test_restore_keeps_the_objects_of_all_parts() -> None:
    machine = started(Company(Office(Stack(items=[MAIL]))))
    apply(machine, 'office.hidden.touch', {})
    other = ObjectMachine(company := Company())
    inbox, hidden = company.office.inbox, company.office.hidden
    other.restore(machine.snapshot())
    assert (inbox.items, hidden.count[0]) == ([MAIL], 1)


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_part_that_a_command_replaces_takes_the_calls_from_then_on() -> None:
    async with one_node(Company()) as cluster:
        office = cluster.state.office
        await (before := office.inbox).push(Mail(['old']))
        await office.empty()
        await office.inbox.push(MAIL)
        await cluster.node.take_snapshot()
        assert office.inbox.items == [MAIL]
        with pytest.raises(RuntimeError, match='needs a cluster'):
            before.push(MAIL)


def test_part_that_is_replaced_by_something_else_has_no_snapshot() -> None:
    machine = started(company := Company())
    saved = machine.snapshot()
    company.office.inbox = Mails()
    with pytest.raises(ValueError, match=r'the part office\.inbox is Mails'):
        machine.snapshot()
    company.office.inbox = company.archive
    with pytest.raises(ValueError, match='are the same object'):
        machine.snapshot()
    machine.restore(saved)
    assert machine.snapshot() == saved


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_plain_call_in_a_command_names_the_direct_form() -> None:
    async with one_node(Company()) as cluster:
        with pytest.raises(ProcessorFailed, match=r'direct\(….push\)') as caught:
            await cluster.state.send_wrongly(MAIL)
        assert isinstance(caught.value.__cause__, WaitingInsideProcessor)


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_direct_command_outside_of_a_command_does_not_change_a_replica() -> None:
    async with one_node(Company()) as cluster:
        with pytest.raises(RuntimeError, match='on this node only'):
            direct(cluster.state.archive.push)(MAIL)
        with pytest.raises(RuntimeError, match='on this node only'):
            await cluster.state.change_in_a_query()
        assert cluster.state.archive.items == []


def test_direct_runs_a_command_without_a_cluster() -> None:
    company = Company()
    assert direct(company.send)(MAIL) == MAIL
    assert direct(company.archive.push, context=Context(7, 1, 0.0))(MAIL) == 7
    assert company.archive.items == [MAIL, MAIL]
    assert company.archive.items[0] is not MAIL


def test_direct_needs_a_decorated_method_of_an_object() -> None:
    for wrong in Company.send, Hidden().snapshot, None:
        with pytest.raises(TypeError, match='needs a command or query of an object'):
            direct(wrong)


def test_parts_work_in_the_testing_kit() -> None:
    check_commands(Company, [('send', MAIL), ('office.hidden.touch',), ('office.inbox.top',)])
    with Simulation(Company, seed=1) as simulation:
        simulation.start_cluster(3)
        node = simulation[simulation.names[0]]
        call = node.call(node.cluster.state.office.inbox.push(MAIL))
        simulation.run(1)
        assert call.result() > 0
        assert {len(simulation[name].machine.office.inbox.items) for name in simulation.names} == {
            1
        }


def test_blocking_cluster_has_direct_calls() -> None:
    with BlockingCluster('memory://x', peers=['memory://x'], state=Company(), data=None) as cluster:
        company = cluster.object()
        company.office.inbox.push(MAIL)
        assert company.office.inbox.top() == cluster.object(Company).send(MAIL) == MAIL
        with pytest.raises(AttributeError, match='not available on a proxy'):
            _ = company.sent


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_cluster_without_a_state_has_locks() -> None:
    cluster = Cluster('memory://a', peers=['memory://a'], data=None)
    async with cluster, cluster.lock('printer') as token:
        assert (cluster.state, token > 0) == (None, True)


# Upgrades.


@dataclass
class Account:
    balance: int = 0

    @command
    def deposit(self, amount: int) -> None:
        self.balance += amount


@pytest.mark.asyncio
async def test_object_can_gain_a_part_with_the_settings_of_its_factory() -> None:
    @dataclass
    class Later(Account):
        mails: Stack[Mail] = field(default_factory=lambda: Stack(limit=3))

    await upgrade(started(Account(5)), later := Later(mails=Stack(99, [MAIL])))
    assert later == Later(5, Stack(3, []))


@pytest.mark.asyncio
async def test_cluster_without_a_state_can_gain_parts() -> None:
    @dataclass
    class Later:
        account: Account = field(default_factory=Account)

    machine = await upgrade(started(NoState()), Later())
    assert machine.snapshot()['parts'] == {'account.': {'balance': 0}}


@pytest.mark.asyncio
async def test_nested_part_can_gain_attributes_and_parts() -> None:
    def make(account, **more):
        @dataclass
        class Branch:
            main: account

        @dataclass
        class Bank:
            branch: Branch

        return Bank(Branch(account(**more)))

    @dataclass
    class Later(Account):
        fee: int = 2
        mails: Stack[Mail] = field(default_factory=lambda: Stack(limit=3))

    old, bank = started(make(Account, balance=5)), make(Later, fee=9)
    await upgrade(old, bank)
    assert bank.branch.main == Later(5, 2, Stack(3))


def test_part_of_a_part_is_stored_as_earlier_releases_stored_such_a_record() -> None:
    """They could not call its methods, but accepted it as data."""

    def make(account):
        @dataclass
        class Shop:
            till: account = field(default_factory=account)
            best: Optional[account] = None

            @command
            def close(self) -> None: ...

        @dataclass
        class App:
            shop: Shop = field(default_factory=Shop)

        return ObjectMachine(App())

    @dataclass
    class Data:
        balance: int = 0

    old, new = make(Data), make(Account)
    assert new.snapshot() == old.snapshot()
    assert find_missing(new.shape, old.shape) == ''
    assert new.commands == ['shop.close', 'shop.till.deposit']


# What cannot work is refused.


def test_class_instead_of_an_object_is_refused_with_the_reason() -> None:
    for wrong in Account, Stack[Mail]:
        with pytest.raises(TypeError, match=r'pass an object of it, as in state=\w+\(\)'):
            one_node(wrong)


@pytest.mark.parametrize('name', ['__setitem__', '__delitem__', '__len__', '__contains__'])
def test_method_that_python_calls_without_await_is_refused(name: str) -> None:
    def method(self, key: str) -> None: ...

    method.__name__ = name
    with pytest.raises(TypeError, match='Python calls it without `await`'):
        command(method)


@pytest.mark.parametrize('option', ['heartbeat', 'timeout', 'verify_every'])
def test_number_as_text_is_refused_with_our_error(option: str) -> None:
    with pytest.raises(InvalidParameters, match=rf"invalid {option} '0\.3'"):
        Cluster('memory://a', peers=['memory://a'], data=None, **{option: '0.3'})


@pytest.mark.asyncio
@pytest.mark.parametrize('has_data', [False, True])
async def test_tilde_is_the_home_directory_unless_that_name_has_data(
    has_data: bool, tmp_path, monkeypatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for variable in 'HOME', 'USERPROFILE':
        monkeypatch.setenv(variable, str(tmp_path / 'home'))
    if has_data:
        async with one_node(Account(), tmp_path / '~' / 'x') as cluster:
            await cluster.state.deposit(1)
    async with one_node(Account(), '~/x') as cluster:
        assert cluster.state.balance == has_data
    assert [each.name for each in tmp_path.iterdir()] == ['~' if has_data else 'home']


def test_record_with_a_part_stays_in_the_component_of_its_holder() -> None:
    """Earlier releases accepted it as data."""

    @dataclass
    class Branch:
        main: Account = field(default_factory=Account)

    @dataclass
    class Bank(Account):
        branch: Branch = field(default_factory=Branch)

    machine = started(Bank())
    apply(machine, 'branch.main.deposit', {'amount': 2})
    assert machine.snapshot()['parts'] == {'': {'balance': 0, 'branch': {'main': {'balance': 2}}}}


def test_part_can_be_a_class_that_is_made_at_run_time() -> None:
    made = make_dataclass('Made', [], bases=(Account,))
    holder = make_dataclass('Holder', [('part', made)])
    assert ObjectMachine(holder(made())).commands == ['part.deposit']


@dataclass
class Alarm:
    rung: list[list[str]] = field(default_factory=list)

    @command
    def set(self) -> None:
        context().call_later(10, self.ring, key='alarm')

    @command
    def cancel(self) -> None:
        context().cancel('alarm')

    @command
    def ring(self, tags: list[str] = []) -> None:  # noqa: B006 - each call must get a copy
        tags.append('rung')
        self.rung.append(tags)


@dataclass
class House(Alarm):
    first: Alarm = field(default_factory=Alarm)
    second: Alarm = field(default_factory=Alarm)

    @command
    def set_all(self) -> None:
        for alarm in self.first, self, self.second:
            direct(alarm.set)()


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_each_part_has_keys_of_its_own_for_timers() -> None:
    async with one_node(house := House()):
        await house.set_all()
        await house.first.set()
        await house.second.cancel()
        await asyncio.sleep(20)
        assert [len(each.rung) for each in (house, house.first, house.second)] == [1, 1, 0]


def test_direct_call_copies_a_default() -> None:
    alarm = Alarm()
    for _ in range(2):
        direct(alarm.ring)()
    assert alarm.rung == [['rung'], ['rung']]


@dataclass
class Depot:
    """Has only parts: no command, query or attribute of its own."""

    inbox: Stack[int] = field(default_factory=Stack[int])

    @at_caller
    async def deliver(self, item: int) -> int:
        await self.inbox.push(item)
        return await self.inbox.top()

    @metrics
    def measure(self, _now: float) -> list[Metric]:
        return [Metric('items', len(self.inbox.items))]

    @after_migration
    def check(self, _timers: list[object]) -> None:
        raise ValueError(f'{self.inbox.items} must be empty')


@pytest.mark.asyncio
async def test_root_that_has_only_parts_runs_its_marked_methods(tmp_path):
    async with start(Depot()) as cluster:
        assert await cluster.state.deliver(7) == 7
        assert cluster.node.measure_parts() == [Metric('items', 1)]
        assert [part.path for part in cluster.node.overview().parts] == ['inbox']
        await back_up(cluster, tmp_path)
    check_refusal(tmp_path, Depot(), None, 'state: [7] must be empty')

"""A caller gets a copy of an exception that the method declares with `raises=`."""

import asyncio
import logging
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from decimal import Decimal

import pytest
from aiohttp import ClientSession

from consensual import (
    BlockingClient,
    BlockingCluster,
    Client,
    Cluster,
    Lease,
    command,
    direct,
    prepare,
    query,
)
from consensual._parts import find_method
from consensual.raft.commands.parameters import SIZE_LIMIT
from consensual.raft.errors import LeaseLost, NoLeader, ProcessorFailed
from consensual.testing.free_ports import free_url
from tests.support.objects.clusters import one_node, three_nodes, use_protocol


class SoldOut(Exception):
    others: list[str]

    def __init__(self, item, others):
        super().__init__(item)
        self.others = others


class Discontinued(SoldOut):
    pass


@dataclass
class TooDear(Exception):
    price: Decimal


@dataclass
class Shop:
    items: list[str] = field(default_factory=lambda: ['coffee'])
    calls: int = 0

    @command(raises=(SoldOut, TooDear, OSError))
    def buy(self, item: str) -> None:
        self.calls += 1
        raise {
            'tea': SoldOut(item, self.items),
            'mead': Discontinued(item, []),
            'gold': TooDear(Decimal('1.50')),
            'file': FileNotFoundError(2, 'missing', 'a.txt'),
            'odd': SoldOut({1}, []),
        }[item]

    @query(raises=SoldOut)
    def price(self, item: str) -> int:
        raise SoldOut(item, self.items)

    @command(when=lambda self, item: direct(self.price)(item), raises=SoldOut)
    def order(self, item: str) -> None:
        pass

    @command(raises=Exception)
    def reserve(self, lease: int) -> None:
        direct(self.hold)(Lease(lease))

    @command
    def hold(self, lease: Lease) -> None:
        pass


class EarlierShop:
    @command
    def buy(self, item: str) -> None:
        pass


def is_tea(error):
    return (type(error), error.args, error.others) == (SoldOut, ('tea',), ['coffee'])


@asynccontextmanager
async def handles():
    url = free_url()
    async with (
        Cluster(url, peers=[url], state=Shop(), data=None) as cluster,
        Client([url]) as client,
    ):
        yield {'node': cluster, 'client': client}


@pytest.mark.asyncio
@pytest.mark.parametrize('kind', ['node', 'client'])
async def test_every_kind_of_call_raises_a_copy_and_logs_nothing(kind, caplog):
    async with handles() as both:
        caplog.set_level(logging.INFO)
        handle = both[kind]
        shop = handle.object(Shop)

        def watch(item):
            return anext(handle.watch(shop.price, item))

        for call in shop.buy, shop.price, shop.order, watch:
            with pytest.raises(SoldOut, check=is_tea) as caught:
                await call('tea')
            caught.value.others.clear()
        (outcome,) = [each async for each in handle.execute_many([prepare(shop.buy)('tea')])]
        assert is_tea(outcome.error)
        assert 'SoldOut' not in caplog.text


def test_blocking_handles_raise_it():
    url = free_url()
    with (
        BlockingCluster(url, peers=[url], state=Shop(), data=None) as node,
        BlockingClient([url]) as client,
    ):
        for shop in node.object(), client.object(Shop):
            with pytest.raises(SoldOut, check=is_tea):
                shop.buy('tea')


@pytest.mark.asyncio
async def test_only_classes_that_the_caller_declares_are_built():
    async with handles() as both:
        shop = both['client'].object(Shop)
        with pytest.raises(SoldOut, check=lambda error: type(error) is SoldOut) as caught:
            await shop.buy('mead')
        assert 'Discontinued' in str(caught.value.__cause__)
        with pytest.raises(ProcessorFailed, match='KeyError'):
            await shop.buy('nothing')
        with pytest.raises(ProcessorFailed, match=r"^processor 'buy' raised SoldOut\('tea'\)$"):
            await both['client'].object(EarlierShop).buy('tea')
        with pytest.raises(LeaseLost):
            await shop.reserve(99)


@pytest.mark.asyncio
async def test_argument_arrives_exactly_or_the_caller_is_told():
    async with one_node(Shop()) as cluster:
        with pytest.raises(TooDear) as caught:
            await cluster.state.buy('gold')
        assert [*map(repr, (*caught.value.args, caught.value.price))] == ["Decimal('1.50')"] * 2
        with pytest.raises(OSError, match=r"^\[Errno 2\] missing: 'a\.txt'$"):
            await cluster.state.buy('file')
        with pytest.raises(ProcessorFailed, match='cannot be copied'):
            await cluster.state.buy('odd')


@pytest.mark.asyncio
@pytest.mark.parametrize('name', ['buy', 'price'])
async def test_rest_gives_the_name_and_the_data(name):
    async with handles() as both, ClientSession() as http:
        response = await http.post(both['node'].node.url / name, json={'item': 'tea'})
        assert response.status == 422
        data = {'name': 'SoldOut', 'args': ['tea'], 'attributes': {'others': ['coffee']}}
        assert (await response.json())['result'] == data


async def send(cluster, session):
    call = cluster.node.client_sessions.execute(
        'buy', '{"item":"tea"}', session=session, sequence=0, lowest=0, timeout=50
    )
    (failure,) = await asyncio.gather(call.future, return_exceptions=True)
    return find_method(Shop, 'buy').unpack_failure(failure)


@pytest.mark.asyncio
async def test_retry_at_another_node_gets_it():
    async with three_nodes(Shop) as nodes:
        session = await nodes[0].node.client_sessions.open_session(50).future
        for node in nodes:
            assert is_tea(await send(node, session))
            assert node.state.calls == 1


@pytest.mark.asyncio
async def test_retry_after_a_snapshot_and_a_restart_gets_it(tmp_path):
    async with one_node(Shop(), tmp_path) as node:
        session = await node.node.client_sessions.open_session(50).future
        await send(node, session)
        await node.node.operations.take_snapshot()
    async with one_node(Shop(), tmp_path) as node:
        assert is_tea(await send(node, session))
        assert node.state.calls == 1


@pytest.mark.parametrize(
    'raises',
    ['SoldOut', KeyError(), SystemExit, NoLeader, (SoldOut, type('SoldOut', (OSError,), {}))],
)
def test_declaration_that_cannot_work_is_refused(raises):
    with pytest.raises(TypeError, match='buy'):

        @command(raises=raises)
        def buy(self) -> None:
            self.clear()


class Rejected(Exception):
    __slots__ = ('status',)

    def __init__(self, *, size):
        self.body = 'x' * size
        self.status = 404
        self._headers = {'vary': ['accept']}
        self.connection = object()

    def __str__(self):
        return f'{self.status} {self._headers}'


class Gate:
    @command(raises=Rejected)
    def enter(self, size: int) -> None:
        raise Rejected(size=size)

    @query(raises=Rejected)
    def look(self, size: int) -> None:
        raise Rejected(size=size)


@pytest.mark.asyncio
@pytest.mark.parametrize('name', ['enter', 'look'])
@pytest.mark.parametrize(('size', 'body'), [(1, {'body': 'x'}), (SIZE_LIMIT - 20, {})])
async def test_copy_has_the_plain_attributes_for_which_there_is_room(name, size, body):
    async with one_node(gate := Gate()):
        with pytest.raises(Rejected) as caught:
            await getattr(gate, name)(size)
    assert str(caught.value) == "404 {'vary': ['accept']}"
    assert vars(caught.value) == {'_headers': {'vary': ['accept']}, **body}


@pytest.mark.asyncio
async def test_outcome_is_that_of_release_4_while_its_version_is_active(monkeypatch):
    use_protocol(monkeypatch, 4)
    async with one_node(Gate()) as cluster:
        with pytest.raises(ProcessorFailed) as caught:
            await cluster.node.execute('enter', {'size': 1})
    assert caught.value.declared == '{"name":"Rejected","args":[],"attributes":{}}'


@pytest.mark.asyncio
async def test_attribute_that_only_the_node_annotates_does_not_arrive_with_another_type():
    class Caller:
        @command(raises=type('TooDear', (Exception,), {}))
        def buy(self) -> None:
            pass

    class Seller:
        @command(raises=TooDear)
        def buy(self) -> None:
            raise TooDear(price=Decimal(2))

    async with one_node(Seller()) as cluster:
        with pytest.raises(ProcessorFailed) as caught:
            await cluster.node.execute('buy', {})
    error = find_method(Caller, 'buy').unpack_failure(caught.value)
    assert (type(error).__name__, vars(error)) == ('TooDear', {})

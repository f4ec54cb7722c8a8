"""What a caller gets if a method of a replicated object raises an exception."""

import pytest

from consensual import command, query
from consensual.raft.errors import NodeStopped, ProcessorFailed
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import one_node, three_nodes
from tests.support.objects.stock import Stock

pytestmark = in_virtual_time


class SoldOut(Exception):
    pass


class Shop(Stock):
    @command
    def buy(self, item: str) -> None:
        if not self.items.get(item):
            raise SoldOut(item)
        self.items[item] -= 1

    @query
    def price(self, item: str) -> int:
        if item not in self.items:
            raise SoldOut(item)
        return 1


async def test_exception_of_a_command_is_the_cause_of_the_error_on_every_node() -> None:
    async with three_nodes(Shop) as nodes:
        for node in nodes:
            with pytest.raises(ProcessorFailed, match=r"'buy' raised SoldOut\('fig'\)") as failure:
                await node.state.buy('fig')
            assert isinstance(failure.value.__cause__, SoldOut)


async def test_exception_of_a_query_reaches_the_caller_itself() -> None:
    async with three_nodes(Shop) as nodes:
        for node in nodes:
            with pytest.raises(SoldOut, match='fig'):
                await node.state.price('fig')


async def test_call_before_the_start_and_after_the_end_of_a_cluster_says_so() -> None:
    """This happens in tests of web applications that do not run the startup code."""
    shop = Shop()
    with pytest.raises(RuntimeError, match=r'pass the object to Cluster\(state=…\)'):
        shop.buy('apple')
    cluster = one_node(shop)
    with pytest.raises(NodeStopped, match='inside `async with cluster`'):
        shop.buy('apple')
    async with cluster:
        await shop.buy('apple')
    with pytest.raises(NodeStopped, match='inside `async with cluster`'):
        shop.buy('apple')

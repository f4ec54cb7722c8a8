"""The copies of an object are compared while the cluster runs; see `divergence`."""

import asyncio
import logging
from dataclasses import dataclass, field
from math import inf
from random import random
from unittest.mock import AsyncMock

import pytest

from consensual import command, query
from consensual.raft.errors import InvariantViolated, NoLeader
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import three_nodes

pytestmark = in_virtual_time


@dataclass
class Tickets:
    """Each ticket has another number on each node, as with `uuid4()`."""

    sold: list[float] = field(default_factory=list)
    names: set[str] = field(default_factory=set)

    @command
    def sell(self) -> None:
        self.sold.append(random())

    @command
    def sell_and_tell(self) -> float:
        self.sold.append(random())
        return self.sold[-1]

    @command
    def register(self, name: str) -> set[str]:
        self.names.add(name)
        return self.names

    @query
    def count(self) -> int:
        return len(self.names)

    def forget(self) -> None:  # `@command` is missing
        self.names.clear()


async def test_verify_finds_copies_that_differ() -> None:
    async with three_nodes(Tickets) as (a, b, _):
        assert len((await a.verify()).agreeing) == 3
        await a.state.sell()
        assert len((await b.verify()).differing) == 3


@pytest.mark.parametrize('finder', ['verify', 'agreed snapshot'])
@pytest.mark.parametrize('position', range(3))
async def test_copy_that_differs_from_the_majority_stops(finder: str, position: int) -> None:
    """No command has returned another result on it."""
    async with three_nodes(Tickets, verify_every=inf) as nodes:
        wrong = nodes.pop(position)
        await wrong.state.register('ann')
        wrong.state.forget()
        if finder == 'verify':
            await nodes[0].verify()
        await asyncio.sleep(1.0 if finder == 'verify' else 15.0)
        with pytest.raises(InvariantViolated, match='differs from that of a majority'):
            await wrong.state.count()
        assert [await node.state.count() for node in nodes] == [1, 1]


@pytest.mark.parametrize('action', ['sell_and_tell', 'sell'])
@pytest.mark.more
async def test_copies_that_differ_are_noticed_soon_after_a_start(
    action: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The first command has other results on each node. The second one returns nothing."""
    async with three_nodes(Tickets) as (a, _, __):
        await getattr(a.state, action)()
        await asyncio.sleep(10.0)
        assert 'no state has a majority' in caplog.text


@pytest.mark.more
async def test_equal_copies_raise_no_alarm(caplog: pytest.LogCaptureFixture) -> None:
    async with three_nodes(Tickets, heartbeat=1.0) as (a, b, _):
        for name in 'abcdefgh':
            await b.state.register(name)
            await asyncio.sleep(20.0)
        assert 'differ' not in caplog.text
        assert 'not the same' not in caplog.text
        last_index = a.node.status.last_index
        await asyncio.sleep(200.0)
        assert a.node.status.last_index == last_index


async def test_states_are_compared_regularly(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with three_nodes(Tickets, verify_every=20.0):
        await asyncio.sleep(15.0)
        assert 'is the same on' not in caplog.text
        await asyncio.sleep(10.0)
        assert 'is the same on' in caplog.text


async def test_regular_comparisons_continue_after_one_has_failed(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level(logging.INFO)
    async with three_nodes(Tickets, verify_every=20.0) as (a, _, __):
        with monkeypatch.context() as patch:
            patch.setattr(type(a.node.operations), 'verify', AsyncMock(side_effect=NoLeader('cut')))
            await asyncio.sleep(25.0)
        assert 'the states of the members were not compared: cut' in caplog.messages
        assert 'is the same on' not in caplog.text
        await asyncio.sleep(20.0)
        assert 'is the same on' in caplog.text

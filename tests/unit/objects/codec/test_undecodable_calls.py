"""Only what a node has decoded is stored. Anything else could stop all nodes, at every restart."""

import asyncio
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Literal

import pytest

from consensual import command, context, query
from consensual.raft.errors import InvalidParameters
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import one_node
from tests.support.objects.holders import Replica, exactly
from tests.support.objects.undecodable import DataclassPeriod, Labelled, Period, Rate

pytestmark = in_virtual_time


@dataclass
class Desk:
    sent: list[str] = field(default_factory=list)

    @command
    def send(self, kind: Labelled, price: float = 1.0) -> None:
        self.sent.append(f'{kind.name} for {price}')

    @command
    def send_later(self, by_name: bool) -> None:
        if by_name:
            context().call_later(1, 'send', {'kind': 'm'})
        else:
            context().call_later(1, self.send, Labelled.MAIL, 1)

    @command
    def book(self, period: Period) -> None:
        pass

    @command
    def count_minutes(self, period: DataclassPeriod) -> int | None:
        return period.minutes

    @command
    def charge(self, rate: Rate) -> None:
        pass

    @query
    def get_sent(self) -> list[str]:
        return self.sent


async def test_call_of_a_proxy_is_refused_if_its_encoding_cannot_be_decoded() -> None:
    async with one_node(Desk()) as cluster:
        with pytest.raises(InvalidParameters, match=r"'send'.*kind.*Electronic mail"):
            await cluster.state.send(Labelled.MAIL)
        assert await cluster.state.get_sent() == []


@pytest.mark.parametrize(
    ('action', 'parameters', 'reason'),
    [
        ('send', {'kind': 'm'}, 'kind.*Electronic mail'),
        ('book', {'period': {'hours': 2}}, 'period.*either hours or minutes'),
        ('charge', {'rate': 0.0001}, 'rate.*must be positive'),
    ],
)
async def test_json_is_refused_if_its_rewritten_form_cannot_be_decoded(
    action: str, parameters: Any, reason: str
) -> None:
    async with one_node(Desk()) as cluster:
        with pytest.raises(InvalidParameters, match=f'{action!r}.*{reason}'):
            await cluster.node.execute(action, parameters)
        assert await cluster.state.get_sent() == []


async def test_hook_of_a_dataclass_may_reject_its_own_result() -> None:
    async with one_node(Desk()) as cluster:
        assert await cluster.node.execute('count_minutes', {'period': {'hours': 2}}) == 120


@pytest.mark.parametrize('by_name', [False, True])
async def test_timer_keeps_its_validated_arguments_if_rewriting_spoils_them(by_name: bool) -> None:
    async with one_node(Desk()) as cluster:
        await cluster.state.send_later(by_name)
        await asyncio.sleep(2)
        assert await cluster.state.get_sent() == ['MAIL for 1.0']


@pytest.mark.parametrize('count', [1, 1100])
@pytest.mark.parametrize('annotation', [Labelled, Literal[Labelled.MAIL]], ids=['enum', 'literal'])
async def test_snapshot_with_a_labelled_enum_is_restored(annotation: Any, count: int) -> None:
    replica = Replica(annotation)
    replica.state.values = [Labelled.MAIL] * count
    assert exactly(Replica(annotation).restore(replica.capture())) == exactly(replica.state.values)


@pytest.mark.parametrize('count', [1, 1100])
async def test_snapshot_with_an_enum_that_overrides_its_value_is_restored(count: int) -> None:
    """Here, it is msgspec that writes the readable JSON."""

    class Shouting(Enum):
        MAIL = 'm'

        @property
        def value(self) -> str:
            return self._value_.upper()

    replica = Replica(Shouting)
    replica.state.values = [Shouting.MAIL] * count
    assert Replica(Shouting).restore(replica.capture()) == replica.state.values


async def test_initial_state_with_a_labelled_enum_is_refused_before_the_start() -> None:
    @dataclass
    class Office(Desk):
        kind: Labelled = Labelled.MAIL

    with pytest.raises(ValueError, match=r'kind.*Electronic mail'):
        one_node(Office())

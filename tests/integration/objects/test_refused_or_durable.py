"""Whatever its type, hooks and route, a call is either refused or survives a restart."""

from collections.abc import Callable
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from decimal import Decimal
from http import HTTPStatus
from pathlib import Path
from random import Random
from typing import Annotated, Any, Literal, NamedTuple

import attrs
import pytest
from msgspec import Meta, defstruct
from pydantic import GetPydanticSchema, create_model

from consensual import command, context, prepare
from consensual.collections import Queue
from consensual.raft.errors import BulkFailed, InvalidParameters, ProcessorFailed
from consensual.testing import Simulation
from tests.integration.objects.drawn_types import BERLIN, Channel, Counting, Loose
from tests.support.http.serving import ask, served
from tests.support.marks import seeds
from tests.support.objects.clusters import one_node
from tests.support.objects.holders import exactly
from tests.support.objects.undecodable import (
    DataclassPeriod,
    Labelled,
    Period,
    Rate,
    fill_in_minutes,
)


class Case(NamedTuple):
    """An argument, as a typed caller passes it and as JSON.

    is_ordinary: no route may refuse it.
    """

    annotation: Any
    value: Any
    json: Any
    is_ordinary: bool = False


@attrs.define
class AttrsPeriod:
    hours: int | None = None
    minutes: int | None = None

    __attrs_post_init__ = fill_in_minutes


@dataclass
class Letter:
    kind: Labelled = Labelled.MAIL


LEAVES = [
    Case(Labelled, Labelled.MAIL, 'm'),
    Case(Literal[Labelled.MAIL], Labelled.MAIL, 'm'),
    Case(dict[Labelled, int], {Labelled.MAIL: 1}, {'m': 1}),
    Case(tuple[Labelled, float], (Labelled.MAIL, 1), ['m', 1]),
    Case(Letter, Letter(), {}),
    Case(Period, Period(hours=2), {'hours': 2}),
    Case(DataclassPeriod, DataclassPeriod(hours=2), {'hours': 2}),
    Case(AttrsPeriod, AttrsPeriod(hours=2), {'hours': 2}),
    Case(Rate, Rate(0.0001), 0.0001),
    Case(Rate, Rate(0.5), 0.5, is_ordinary=True),
    Case(Period, Period(minutes=2), {'minutes': 2}, is_ordinary=True),
    Case(Counting, Counting(1), {'count': 1}, is_ordinary=True),
    Case(Loose, Loose(), {}, is_ordinary=True),
    Case(tuple[Channel, HTTPStatus], (Channel.SMS, HTTPStatus.OK), ['sms', 200], is_ordinary=True),
    Case(tuple[Decimal, Path], (Decimal('1.50'), Path('a')), ['1.50', 'a'], is_ordinary=True),
    Case(datetime, datetime(2026, 1, 1, tzinfo=BERLIN), '2026-01-01T00:00:00Z', is_ordinary=True),
]


def wrap(case: Case, random: Random) -> Case:
    """Put a case into a random container or record."""
    inner, value, json, is_ordinary = case
    unchecked = Annotated[inner, GetPydanticSchema(lambda _, find: find(Any))]
    records = (
        make_dataclass('Box', [('item', inner), ('count', int, 0)]),
        defstruct('Packed', [('item', inner), ('count', int, 0)]),
        create_model('Model', item=(unchecked, ...), count=(int, 0)),
    )
    choices = [
        (list[inner], [value], [json]),
        (Annotated[list[inner], Meta(max_length=1)], [value], [json]),
        (dict[str, inner], {'a': value}, {'a': json}),
        (inner | None, value, json),
        *((cls, cls(item=value), {'item': json}) for cls in records),
    ]
    return Case(*random.choice(choices), is_ordinary)


def draw_case(seed: int) -> Case:
    """The first seeds are the bare leaves. Later seeds nest them."""
    random = Random(seed)
    case = LEAVES[seed % len(LEAVES)]
    for _ in range(0 if seed < len(LEAVES) else random.randint(1, 3)):
        case = wrap(case, random)
    return case


def make_class(case: Case) -> Any:
    annotation = case.annotation

    @dataclass
    class Holder:
        values: list[annotation] = field(default_factory=list)
        jobs: Queue[annotation] = field(default_factory=Queue)

        @command
        def add(self, value: annotation) -> None:
            self.values.append(value)

        @command
        def add_later(self) -> None:
            context().call_later(0.1, self.add, case.value)

    return Holder


def list_calls(handle: Any, untyped: Any, cls: Any, case: Case) -> list[Callable[[], Any]]:
    """Return a call for each route. Each adds one value or one job."""
    proxy = handle.object(cls)

    async def in_bulk(prepared: Any) -> None:
        try:
            async for outcome in untyped.execute_many([prepared]):
                outcome.result()
        except BulkFailed as failure:
            raise failure.__cause__ from None

    return [
        lambda: proxy.add(case.value),
        lambda: proxy.jobs.put(case.value),
        lambda: proxy.jobs.put_many([case.value]),
        lambda: in_bulk(prepare(proxy.add)(case.value)),
        lambda: untyped.execute('add', {'value': case.json}),
        lambda: untyped.execute('jobs.put', {'item': case.json}),
        lambda: in_bulk(('add', {'value': case.json})),
    ]


async def is_accepted(call: Callable[[], Any], refusal: type = InvalidParameters) -> bool:
    try:
        await call()
    except refusal:
        return False
    return True


def read_state(node: Any) -> tuple[int, str]:
    """Return the number of values and jobs, and the exact values."""
    sizes = node.call(node.machine.jobs.sizes()).result()
    return len(node.machine.values) + sizes.ready, exactly(node.machine.values)


@pytest.mark.parametrize('seed', seeds(quick=24, total=160, more=24))
def test_call_is_refused_or_survives_restarts_from_the_log_and_a_snapshot(seed: int) -> None:
    case = draw_case(seed)
    cls = make_class(case)
    with Simulation(cls, seed=seed, is_watched=False, is_traced=False) as simulation:
        (node,) = simulation.start_cluster(1)
        client = simulation.client()
        accepted = [node.call(is_accepted(node.machine.add_later, ProcessorFailed)).result()]
        for process, handle, untyped in (node, node.cluster, node.node), (client, client, client):
            calls = list_calls(handle, untyped, cls, case)
            accepted += [process.call(is_accepted(call)).result() for call in calls]
        simulation.run(1)
        count, _ = before = read_state(node)
        assert count == sum(accepted)
        assert all(accepted) or not case.is_ordinary

        node.restart()
        assert read_state(node) == before
        assert node.status.snapshot_index == 0

        node.take_snapshot().result()
        node.restart()
        assert read_state(node) == before
        assert node.status.snapshot_index > 0


@pytest.mark.asyncio
@pytest.mark.parametrize('seed', seeds(quick=10, total=64, more=10))
async def test_rest_call_is_refused_or_survives_a_restart(seed: int, tmp_path: Path) -> None:
    case = draw_case(seed)
    cls = make_class(case)
    async with one_node(cls(), tmp_path) as cluster, served(cluster.node) as client:
        answer = await ask(client, 'POST', '/add', {'value': case.json})
        assert answer.status in ((200,) if case.is_ordinary else (200, 400))
        assert len(cluster.state.values) == (answer.status == 200)
        before = exactly(cluster.state.values)
    async with one_node(cls(), tmp_path) as cluster:
        assert exactly(cluster.state.values) == before

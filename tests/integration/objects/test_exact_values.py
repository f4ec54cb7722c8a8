"""A call is refused and changes nothing, or its value survives a snapshot and a restart."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from hypothesis import Phase, given, seed, settings

from consensual import Client, Cluster, InvalidParameters, command, direct, prepare, query
from consensual.objects.codec.annotations import FormFinder, find_form
from consensual.objects.codec.capture import StateCopier
from consensual.objects.codec.comparison import Comparison
from consensual.objects.codec.exact_types import ExactTypes, encode_with_dumps
from consensual.objects.codec.forms import encode
from consensual.objects.codec.rules import CURRENT
from consensual.testing.free_ports import free_url
from tests.integration.objects.drawn_cases import AWKWARD, LEAVES, Kind, cases_of, drawing
from tests.integration.objects.drawn_types import evaluate
from tests.support.objects.holders import Replica, check_all_ways, exactly, make_holder

CONVERTED = {'Priced()', '(1.5, 2)', 'Pair(1)', '0', 'SparseSet(note="a")'}
"""As arguments, they get the annotated types: 1 becomes 1.0."""

REFUSED = {
    'Annotated[int, Meta(ge=0)]': ['-1', 'True'],
    'Decimal': ['Decimal("NaN")', 'Decimal("sNaN")'],
    'object': ['(1,)'],
    'Ranked': ['Ranked(1, b"a")', 'Ranked(1, inf)', 'Ranked(1, 1, LargerBox(1, 2))'],
    'Loose': ['Loose(tags=("a",))', 'Loose(limit=-inf)'],
}
EXACT = {
    name: kept
    for name, values in AWKWARD.items()
    if (kept := [it for it in values if it not in CONVERTED and it not in REFUSED.get(name, ())])
} | {
    'Thread': ['Thread(replies=[Thread(channel="mail")])'],
    'Chain': ['Chain(Chain())'],
    'Ranked': ['Ranked(1, {"a": [1.0]}, Box(2))'],
    'Literal[Channel.MAIL, Colour.RED]': ['Channel.MAIL', 'Colour.RED'],
}
BOTH = {name: EXACT.get(name, []) + REFUSED.get(name, []) for name in EXACT | REFUSED}


def pairs_of(table: dict[str, list[str]]) -> list[tuple[str, str]]:
    return [(name, each) for name, values in table.items() for each in values]


@pytest.mark.parametrize(('name', 'value'), pairs_of(EXACT))
def test_awkward_value_stays_as_it_is(name: str, value: str) -> None:
    check_all_ways(evaluate(name), evaluate(value))
    check_all_ways(evaluate(f'Optional[{name}]'), evaluate(value), None)
    check_all_ways(evaluate(f'tuple[{name}, Path]'), (evaluate(value), Path()))


@pytest.mark.parametrize(('name', 'value'), pairs_of(REFUSED))
def test_value_that_would_change_is_refused(name: str, value: str) -> None:
    with pytest.raises(InvalidParameters):
        Replica(evaluate(name)).send(evaluate(value))


@pytest.mark.parametrize(('name', 'value'), [*pairs_of(EXACT), ('Priced[float]', 'Priced()')])
def test_many_values_that_commands_have_made_are_captured(name: str, value: str) -> None:
    replica = Replica(evaluate(name))
    replica.state.values = evaluate(f'[{value} for _ in range(300)]')
    restored = Replica(evaluate(name)).restore(replica.capture())
    assert exactly(restored) == exactly(replica.state.values)


@seed(5)
@drawing
@given(cases_of(2, LEAVES, EXACT))
def test_drawn_value_with_awkward_parts_stays_as_it_is(case: tuple[Kind, list[str]]) -> None:
    kind, values = case
    check_all_ways(evaluate(kind.annotation), *map(evaluate, values))


@seed(6)
@drawing
@given(cases_of(2, LEAVES, BOTH | AWKWARD))
def test_fast_paths_agree_with_the_forms(case: tuple[Kind, list[str]]) -> None:
    annotation, values = evaluate(f'list[{case[0].annotation}]'), [*map(evaluate, case[1])]
    slow = FormFinder({}).find(annotation)
    for form in slow.tree:
        form.read = form.parse
    survey = ExactTypes(find_form(annotation), CURRENT).survey(values)
    copier = StateCopier[Any](annotation, 'it')
    plain = copier.encode_plain(values)
    try:
        text = encode(slow.write(values, CURRENT))
    except ValueError:
        assert (survey, plain) == (None, None)
        return
    try:
        argument = copier.encode(values)
    except ValueError:
        assert plain is None
    else:
        assert argument == encode(slow.write(values, CURRENT.new))
    if plain is not None:
        assert plain == text == encode(slow.write(values, CURRENT.new))
    copy = slow.read(text, CURRENT)
    assert exactly(copier.restore(text)) == exactly(copy)
    if survey is not None:
        Comparison().check('it', values, copy)
        assert survey.needs_form or encode_with_dumps(values) == text


def draw_cases() -> list[tuple[str, list[str]]]:
    cases = [*BOTH.items()]

    @seed(7)
    @settings(drawing, phases=[Phase.generate], max_examples=30)
    @given(cases_of(2, LEAVES, BOTH))
    def draw(case: tuple[Kind, list[str]]) -> None:
        cases.append((case[0].annotation, case[1]))

    draw()
    return cases


async def call_in_all_ways(cluster: Any, client: Any, web: Any, name: str, value: str) -> None:
    local, remote = getattr(cluster.state, name), getattr(client.object(type(cluster.state)), name)

    async def in_bulk(handle: Any, part: Any, item: Any) -> Any:
        (result,) = [each async for each in handle.execute_many([prepare(part.add)(item)])]
        return result.result()

    ways: list[Callable[[Any], Awaitable[Any]]] = [
        local.add,
        remote.add,
        lambda item: in_bulk(cluster, local, item),
        lambda item: in_bulk(client, remote, item),
    ]
    count, expected = len(local.values), exactly(evaluate(value))
    for way in ways:
        with suppress(InvalidParameters):
            assert exactly(await way(evaluate(value))) == expected
    assert [*map(exactly, local.values[count:])] in ([], [expected] * len(ways))
    if len(local.values) == count:
        return
    assert exactly(direct(type(local)().add)(evaluate(value))) == expected
    # Without the flag, hooks and `use_enum_values` make the value, as they do in a constructor.
    arguments = json.loads(bytes(prepare(local.add)(evaluate(value)).parameters))
    arguments.pop('$exact', None)
    await client.execute(f'{name}.add', arguments)
    async with web.post(f'/{name}.add', json=arguments) as response:
        assert response.status == 200, await response.text()
    assert exactly(local.values[-1]) == exactly(local.values[-2])
    if 'Counting' not in value and 'Values' not in value:
        assert exactly(local.values[-1]) == expected


@pytest.mark.usefixtures('killed_at_stop')
def test_values_survive_every_way_to_call_and_a_restart(tmp_path: Path) -> None:
    cases = {f'part{number}': case for number, case in enumerate(draw_cases())}
    holders = {name: type(make_holder(evaluate(case[0]))) for name, case in cases.items()}
    state = make_dataclass(
        'State', [(name, cls, field(default_factory=cls)) for name, cls in holders.items()]
    )
    url = str(free_url())

    async def run(*, is_calling: bool) -> str:
        async with (
            Cluster(url, peers=[url], state=state(), data=tmp_path, timeout=60) as cluster,
            Client([url], timeout=60) as client,
            aiohttp.ClientSession(url) as web,
        ):
            for name, (_, values) in cases.items():
                for value in values if is_calling else ():
                    await call_in_all_ways(cluster, client, web, name, value)
                seen = await getattr(client.object(state), name).get()
                assert exactly(seen) == exactly(getattr(cluster.state, name).values)
            if not is_calling:
                await cluster.node.take_snapshot()
            return exactly(cluster.state)

    written = asyncio.run(run(is_calling=True))
    assert asyncio.run(run(is_calling=False)) == written  # from the log
    assert asyncio.run(run(is_calling=False)) == written  # from the snapshot


@dataclass
class Limits:
    @command
    def set(self, text: str) -> float:
        return float(text)

    @query
    def get(self, text: str) -> float:
        return float(text)


def test_infinite_result_reaches_a_client() -> None:
    async def run() -> None:
        url = str(free_url())
        async with (
            Cluster(url, peers=[url], state=Limits(), data=None) as cluster,
            Client([url]) as client,
        ):
            for limits in cluster.state, client.object(Limits):
                for text in 'inf', '-inf', 'nan', '1.0':
                    assert repr(await limits.set(text)) == repr(await limits.get(text)) == text

    asyncio.run(run())

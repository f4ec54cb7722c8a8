"""A read leaves no new key in a `defaultdict`, and fails if it resizes or assigns otherwise."""

from ast import literal_eval
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from typing import Any

import pytest

from consensual import command, direct, query, with_timeout
from consensual.collections import Cron, Dict, Queue
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import one_node
from tests.support.objects.machines import started
from tests.support.work import count_calls

pytestmark = in_virtual_time


@dataclass
class Game:
    turns: list[str] | None = field(default_factory=list)
    scores: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))

    @cached_property
    def titles(self) -> dict[str, str]:
        return {}

    @command
    def add(self, player: str) -> None:
        self.scores[player] += 1

    @command
    def end(self) -> None:
        self.turns = None

    @command
    def forget_turns(self) -> None:
        del self.turns

    @command(when=lambda self, player: self.scores[player])
    def reward(self, player: str) -> None:
        pass

    @command(when=lambda _: False, unless=lambda self, player: self.scores[player])
    def admit(self, player: str) -> None:
        pass

    @command(when=lambda self, player: self.scores.pop(player))
    def expel(self, player: str) -> None:
        pass

    @query
    def score(self, player: str) -> int:
        return self.scores[player]

    @query(raises=ZeroDivisionError)
    def share(self, player: str) -> float:
        return 1 / self.scores[player]

    @query
    def pop_score(self, player: str) -> int:
        return self.scores.pop(player)

    @query
    def describe(self, player: str) -> str:
        return f'{self.titles.setdefault(player, player.title())}: {self.scores.get(player, 0)}'


@dataclass
class Club:
    game: Game = field(default_factory=Game)
    mails: Queue[str] = field(default_factory=Queue[str])

    @query
    def score(self, player: str) -> int:
        return direct(self.game.score)(player)

    @query
    def pop_score(self, player: str) -> int:
        return direct(self.game.pop_score)(player)

    @query
    def is_sent(self, job: int) -> bool:
        return direct(self.mails.status)(job).state == 'gone'


async def test_lookup_leaves_no_key() -> None:
    async with one_node(Game()) as cluster:
        await cluster.state.add('cid')
        await cluster.state.end()  # None is in place of a container
        assert await cluster.state.score('ann') == 0
        with pytest.raises(ZeroDivisionError):
            await cluster.state.share('bob')
        assert cluster.state.scores == {'cid': 1}


@pytest.mark.parametrize('name', ['reward', 'admit'])
async def test_condition_of_a_waiting_command_leaves_no_key(name: str) -> None:
    async with one_node(Game()) as cluster:
        with pytest.raises(TimeoutError):
            await with_timeout(getattr(cluster.state, name), 1)('ann')
        assert cluster.state.scores == {}


async def test_lookup_in_a_part_leaves_no_key() -> None:
    async with one_node(Club()) as cluster:
        await cluster.state.score('ann')
        await cluster.state.game.score('bob')
        assert cluster.state.game.scores == {}


async def test_query_that_removes_an_item_fails() -> None:
    async with one_node(Club()) as cluster:
        await cluster.state.game.add('ann')
        with pytest.raises(RuntimeError, match=r"query Club.pop_score .* of 'game.scores'"):
            await cluster.state.pop_score('ann')


async def test_condition_that_removes_an_item_fails() -> None:
    machine = started(game := Game())
    game.scores['ann'] = 1
    handler = machine.processors['expel']
    with pytest.raises(RuntimeError, match=r"condition of Game.expel .* of 'scores'"):
        handler.when(handler.decode('{"player": "ann"}'))


async def test_correct_reads_work() -> None:
    async with one_node(Club()) as cluster:
        game: Any = cluster.state.game
        await game.add('ann')
        assert (await game.score('ann'), await game.describe('bob')) == (1, 'Bob: 0')
        assert not await cluster.state.is_sent(await cluster.state.mails.put('hello'))
        await game.reward('ann')
        # With a timeout of 0, only the log checks the condition, so all nodes insert the key.
        with suppress(TimeoutError):
            await with_timeout(game.reward, 0)('cid')
        assert game.scores == {'ann': 1, 'cid': 0}


async def test_query_works_after_a_command_has_deleted_a_container() -> None:
    async with one_node(Game()) as cluster:
        await cluster.state.forget_turns()
        assert await cluster.state.describe('ann') == 'Ann: 0'


@dataclass
class Meter:
    value: int | float | str | None = None
    items: list[int] = field(default_factory=list)

    @query
    def assign(self, name: str, literal: str) -> None:
        setattr(self, name, literal_eval(literal))


@dataclass
class Station:
    meter: Meter


@pytest.mark.parametrize(
    ('initial', 'name', 'literal'),
    [
        (0, 'value', '1'),
        (0.5, 'value', 'None'),
        (None, 'value', '{}'),
        ('a', 'value', '"b"'),
        (None, 'items', '[1]'),
    ],
)
async def test_query_that_assigns_fails_and_changes_nothing(
    initial: Any, name: str, literal: str
) -> None:
    async with one_node(Station(Meter(initial))) as cluster:
        with pytest.raises(RuntimeError, match=f"Meter.assign has assigned 'meter.{name}'"):
            await cluster.state.meter.assign(name, literal)
        assert cluster.state.meter == Meter(initial)


async def test_query_may_assign_an_equal_value() -> None:
    async with one_node(Meter(1000)) as cluster:
        assert await cluster.state.assign('value', '1000') is None


async def test_query_may_assign_what_an_own_snapshot_omits() -> None:
    class LocalMeter(Meter):
        def snapshot(self) -> list[int]:
            return self.items

        def restore(self, items: list[int]) -> None:
            self.items = items

    async with one_node(LocalMeter(0)) as cluster:
        await cluster.state.assign('value', '1')
        assert cluster.state.value == 1


@dataclass(slots=True)
class Scores:
    scores: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))

    @query
    def score(self) -> int:
        return self.scores['ann']


async def test_container_in_a_slot_is_measured() -> None:
    async with one_node(Scores()) as cluster:
        await cluster.state.score()
        assert cluster.state.scores == {}


async def test_query_does_not_ask_a_users_object_for_its_length() -> None:
    calls = []

    @dataclass
    class Tree:
        def __len__(self) -> int:
            calls.append(self)
            return 0

    @dataclass
    class Index(Scores):
        items: list[str] | Tree = field(default_factory=list)

        @command
        def grow(self) -> None:
            self.items = Tree()

    async with one_node(Index()) as cluster:
        await cluster.state.grow()
        await cluster.state.score()
    assert calls == []


async def test_query_does_not_recreate_a_deleted_attribute() -> None:
    class LazyGame(Game):
        def __getattr__(self, name: str) -> Any:
            if name != 'turns':
                raise AttributeError(name)
            return vars(self).setdefault(name, [])

    async with one_node(LazyGame()) as cluster:
        await cluster.state.forget_turns()
        await cluster.state.describe('ann')
        assert 'turns' not in vars(cluster.state)


class Shop:
    def __init__(self, workshops: int = 0) -> None:
        self.stock = Dict[str, int]()
        for number in range(workshops):
            setattr(self, f'orders_{number}', Queue[str]())
            setattr(self, f'schedule_{number}', Cron())

    @query
    def reserve(self, item: str) -> int:
        return self.stock.data.setdefault(item, 0)


async def test_items_of_a_built_in_container_are_measured() -> None:
    async with one_node(Shop()) as cluster:
        with pytest.raises(RuntimeError, match=r"Shop.reserve .* of 'stock.data'"):
            await cluster.state.reserve('tea')


async def test_cost_of_a_query_does_not_grow_with_the_number_of_queues() -> None:
    def count(workshops: int) -> int:
        reserve = started(shop := Shop(workshops)).queries['reserve']
        shop.stock.data['tea'] = 0
        reserve({'item': 'tea'})
        with count_calls() as calls:
            reserve({'item': 'tea'})
        return calls[0]

    assert count(3) == count(0)


@pytest.mark.parametrize('kind', [float, Decimal])
async def test_nan_beside_a_defaultdict_is_not_a_change(kind) -> None:
    zero = kind(0)

    @dataclass
    class Stats(Scores):
        mean: kind = zero

        @command
        def clear(self) -> None:
            self.mean = kind('nan')

    async with one_node(Stats()) as cluster:
        await cluster.state.clear()
        assert await cluster.state.score() == 0

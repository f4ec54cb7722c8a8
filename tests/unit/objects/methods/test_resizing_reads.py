"""A query or condition that changes the length of a stored container gets one warning."""

from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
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

Log = pytest.LogCaptureFixture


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
    def is_sent(self, job: int) -> bool:
        return direct(self.mails.status)(job).state == 'gone'


def findings_in(caplog: Log) -> list[str]:
    return [message.partition(' on this node only')[0] for message in caplog.messages]


async def test_lookup_is_named_once_and_its_keys_stay(caplog: Log) -> None:
    async with one_node(Game()) as cluster:
        for player in 'ann', 'bob':
            assert await cluster.state.score(player) == 0
        await cluster.state.add('cid')
        assert cluster.state.scores == {'ann': 0, 'bob': 0, 'cid': 1}
    assert findings_in(caplog) == ["the query Game.score has changed the length of 'scores'"]
    assert 'd.get(key)' in caplog.text


async def test_query_that_removes_an_item_or_raises_is_named(caplog: Log) -> None:
    async with one_node(Game()) as cluster:
        await cluster.state.end()  # None is in place of a container
        with pytest.raises(ZeroDivisionError):
            await cluster.state.share('ann')
        await cluster.state.pop_score('ann')
    assert findings_in(caplog) == [
        f"the query Game.{name} has changed the length of 'scores'"
        for name in ('share', 'pop_score')
    ]


@pytest.mark.parametrize('name', ['reward', 'admit'])
async def test_condition_of_a_waiting_command_is_named(name: str, caplog: Log) -> None:
    async with one_node(Game()) as cluster:
        for player in 'ann', 'bob':
            with pytest.raises(TimeoutError):
                await with_timeout(getattr(cluster.state, name), 1)(player)
    expected = f"the condition of Game.{name} has changed the length of 'scores'"
    assert findings_in(caplog) == [expected]


async def test_container_of_a_part_is_named_by_its_path(caplog: Log) -> None:
    async with one_node(Club()) as cluster:
        await cluster.state.score('ann')
        await cluster.state.game.score('bob')
    assert findings_in(caplog) == [
        f"the query {name}.score has changed the length of 'game.scores'"
        for name in ('Club', 'Game')
    ]


async def test_correct_reads_get_no_warning(caplog: Log) -> None:
    async with one_node(Club()) as cluster:
        game: Any = cluster.state.game
        await game.add('ann')
        assert (await game.score('ann'), await game.describe('bob')) == (1, 'Bob: 0')
        assert not await cluster.state.is_sent(await cluster.state.mails.put('hello'))
        await game.reward('ann')
        # With a timeout of 0, only the log checks the condition, so all nodes insert the key.
        with suppress(TimeoutError):
            await with_timeout(game.reward, 0)('cid')
    assert [message for message in caplog.messages if 'length' in message] == []


async def test_query_works_after_a_command_has_deleted_a_container(caplog: Log) -> None:
    async with one_node(Game()) as cluster:
        await cluster.state.forget_turns()
        assert await cluster.state.describe('ann') == 'Ann: 0'
    assert 'length' not in caplog.text


@dataclass(slots=True)
class Scores:
    scores: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))

    @query
    def score(self) -> int:
        return self.scores['ann']


async def test_container_in_a_slot_is_measured(caplog: Log) -> None:
    async with one_node(Scores()) as cluster:
        await cluster.state.score()
    assert findings_in(caplog) == ["the query Scores.score has changed the length of 'scores'"]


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


async def test_items_of_a_built_in_container_are_measured(caplog: Log) -> None:
    async with one_node(Shop()) as cluster:
        await cluster.state.reserve('tea')
    assert findings_in(caplog) == ["the query Shop.reserve has changed the length of 'stock.data'"]


async def test_cost_of_a_query_does_not_grow_with_the_number_of_queues() -> None:
    def count(workshops: int) -> int:
        reserve = started(Shop(workshops)).queries['reserve']
        reserve({'item': 'tea'})
        with count_calls() as calls:
            reserve({'item': 'tea'})
        return calls[0]

    assert count(3) == count(0)

"""The message for a mistake in a query names a cure, and that cure works."""

from collections import defaultdict
from dataclasses import dataclass, field

import pytest

from consensual import command, context, query
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import one_node, three_nodes

pytestmark = in_virtual_time


@dataclass
class Game:
    scores: dict[str, defaultdict[str, int]] = field(
        default_factory=lambda: {'red': defaultdict(int)}
    )

    @query
    def score_by_key(self, player: str) -> int:
        return self.scores['red'][player]

    @query
    def score_by_get(self, player: str) -> int | None:
        return self.scores['red'].get(player)

    @query
    def is_over_by_context(self) -> bool:
        return context().time > 60

    @query
    def is_over_by_argument(self, time: float) -> bool:
        return time > 60

    @command
    def is_over_by_command(self) -> bool:
        return context().time > 60


async def test_divergence_names_a_nested_defaultdict_and_get_avoids_it():
    async with three_nodes(Game) as (cluster, *_):
        await cluster.state.score_by_get('ann')
        assert not (await cluster.verify()).differing
        await cluster.state.score_by_key('ann')
        advice = (await cluster.verify()).advice
        assert 'defaultdict' in advice
        assert 'd.get(key)' in advice


async def test_context_in_a_query_advises_an_argument_or_a_command():
    async with one_node(Game()) as cluster:
        with pytest.raises(RuntimeError, match=r'as an argument.*@command'):
            await cluster.state.is_over_by_context()
        assert await cluster.state.is_over_by_argument(61)
        assert not await cluster.state.is_over_by_command()

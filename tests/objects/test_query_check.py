"""A query that changes the object would do so on one node only."""

from contextlib import suppress
from dataclasses import dataclass, field

import pytest

from consensual.objects import command, query
from tests.objects.clusters import one_node
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


@dataclass
class Clubs:
    members: dict[str, list[str]] = field(default_factory=dict)
    calls: int = 0

    @command
    def join(self, club: str, name: str) -> None:
        self.members.setdefault(club, []).append(name)

    @query
    def find(self, club: str) -> list[str]:
        self.calls += 1
        return self.members.setdefault(club, [])

    @query
    def take(self, club: str) -> str:
        self.members[club].pop()
        raise LookupError(club)

    @query
    def count(self) -> int:
        return len(self.members)


@pytest.mark.parametrize(
    ('name', 'changed'), [('find', 'Clubs.members, Clubs.calls'), ('take', 'Clubs.members')]
)
async def test_what_a_query_changes_is_undone(
    name: str, changed: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Also if the query raises."""
    clubs = Clubs()
    async with one_node(clubs):
        await clubs.join('chess', 'ann')
        with suppress(LookupError):
            await getattr(clubs, name)('go' if name == 'find' else 'chess')
        assert f'the query {name} has changed {changed} on this node only' in caplog.text
        assert clubs == Clubs({'chess': ['ann']})
        assert await clubs.count() == 1

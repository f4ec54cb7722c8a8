"""Another tuple can stand in for a `NamedTuple`, unless its fields would change places."""

from typing import NamedTuple

import pytest

from consensual import InvalidParameters
from consensual.collections import List
from tests.support.objects.workers import one_node

pytestmark = pytest.mark.asyncio


class Place(NamedTuple):
    latitude: int
    longitude: int


class Position(NamedTuple):
    longitude: int
    latitude: int


class Row(NamedTuple):
    lat: int
    longitude: int


async def test_call_refuses_a_named_tuple_whose_fields_would_change_places():
    async with one_node(places := List[Place]()):
        with pytest.raises(InvalidParameters, match='must be Place, not Position'):
            await places.append(Position(longitude=13, latitude=52))
        assert await places.copy() == []


@pytest.mark.parametrize('value', [(52, 13), Row(52, 13)])
async def test_call_accepts_another_tuple_in_the_same_order(value):
    async with one_node(places := List[Place]()):
        await places.append(value)
        assert await places.copy() == [Place(52, 13)]

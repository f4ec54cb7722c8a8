"""Replicated objects that are written with Pydantic."""

import warnings
from decimal import Decimal
from pathlib import Path

import pydantic
import pydantic.dataclasses
import pytest

from consensual.objects import command, query
from tests.support.objects.clusters import one_node
from tests.support.objects.machines import apply, started


def test_pydantic_dataclass_can_be_the_state() -> None:
    @pydantic.dataclasses.dataclass
    class Total:
        total: int = 0
        names: list[str] = pydantic.Field(default_factory=list)

        @command
        def add(self) -> None:
            self.total += 1

    machine = started(Total())
    apply(machine, 'add', {})
    assert machine.snapshot()['parts'] == {'': {'total': 1, 'names': []}}


class Offer(pydantic.BaseModel, validate_default=True):
    price: Decimal = '1.5'
    folder: Path = 'offers'
    code: Decimal = pydantic.Field('7', validate_default=False)


class Offers:
    @command
    def show(self, offer: Offer) -> str:
        return repr(offer)


@pytest.mark.asyncio
async def test_json_gets_validated_defaults_as_the_model_makes_them() -> None:
    async with one_node(Offers()) as cluster:
        assert await cluster.node.execute('show', {'offer': {}}) == repr(Offer())


def test_check_for_resizing_reads_no_deprecated_field() -> None:
    """A deprecated field is a descriptor, which warns of each read."""

    class Game(pydantic.BaseModel):
        scores: dict[str, int] = {}
        turns: list[str] = pydantic.Field(default=[], deprecated=True)

        @query
        def score(self) -> int:
            return self.scores.setdefault('ann', 0)

    with warnings.catch_warnings(action='ignore'):
        machine = started(Game())
    with (
        warnings.catch_warnings(record=True, action='always') as caught,
        pytest.raises(RuntimeError, match="has changed the length of 'scores'"),
    ):
        machine.queries['score']({})
    assert caught == []

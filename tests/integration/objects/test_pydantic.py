"""Replicated objects that are written with Pydantic."""

from decimal import Decimal
from pathlib import Path

import pydantic
import pydantic.dataclasses
import pytest

from consensual.objects import command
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

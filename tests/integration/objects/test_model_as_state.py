"""A Pydantic model can be the state, or a part of it."""

from typing import Generic, TypeVar

import pydantic
import pytest

from consensual import command, direct, query
from consensual.objects.machine import ObjectMachine
from consensual.raft.schema.compatibility import activate_schema, find_missing
from tests.support.objects.clusters import three_nodes

T = TypeVar('T')
checked = []


class Log(pydantic.BaseModel, Generic[T]):
    items: list[T] = []

    @command
    def add(self, item: T) -> None:
        self.items.append(item)


class Bank(pydantic.BaseModel, validate_assignment=True):
    owner: str
    total: int = pydantic.Field(default=0, ge=0)
    log: Log[int] = pydantic.Field(default_factory=Log[int])
    _calls: int = 0

    @pydantic.field_validator('owner')
    @classmethod
    def check_owner(cls, owner: str) -> str:
        checked.append(owner)
        return owner

    @command
    def add(self, amount: int) -> None:
        self.total += amount
        self._calls += 1
        direct(self.log.add)(amount)

    @query
    def read(self) -> tuple[str, int, int, list[int]]:
        return self.owner, self.total, self._calls, self.log.items


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_model_is_replicated_and_restored_without_its_validators() -> None:
    checked.clear()
    async with three_nodes(lambda: Bank(owner='ann')) as (a, b, _):
        await a.state.add(5)
        await a.state.log.add(7)
        assert await b.state.read() == ('ann', 5, 1, [5, 7])
        assert not (await b.verify()).differing
        assert a.state == b.state
    assert checked == ['ann'] * 3


def test_model_is_restored_from_a_snapshot() -> None:
    direct((bank := Bank(owner='ann')).add)(5)
    ObjectMachine(other := Bank(owner='bob')).restore(ObjectMachine(bank).snapshot())
    assert other == bank


def test_model_can_gain_a_field_with_a_default() -> None:
    class Later(Bank):
        names: list[str] = pydantic.Field(default=['a'])

    class Wrong(Bank):
        city: str

    active = activate_schema(ObjectMachine(Bank(owner='')).shape, '')
    assert find_missing(ObjectMachine(Later(owner='')).shape, active) == ''
    assert 'constant default' in find_missing(ObjectMachine(Wrong(owner='', city='')).shape, active)


def test_frozen_model_is_refused() -> None:
    class Frozen(Bank, frozen=True):
        pass

    with pytest.raises(TypeError, match='it cannot be frozen'):
        ObjectMachine(Frozen(owner=''))

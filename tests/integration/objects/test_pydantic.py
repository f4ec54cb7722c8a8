"""Replicated objects that are written with Pydantic."""

import pydantic
import pydantic.dataclasses
import pytest

from consensual.objects import command
from consensual.objects.machine import ObjectMachine
from tests.unit.objects.test_machine import apply, started


def test_pydantic_model_is_refused_and_pydantic_dataclass_accepted() -> None:
    """The error advises the latter."""

    class Model(pydantic.BaseModel):
        total: int = 0

        @command
        def add(self) -> None:
            self.total += 1

    @pydantic.dataclasses.dataclass
    class Total:
        total: int = 0
        names: list[str] = pydantic.Field(default_factory=list)

        @command
        def add(self) -> None:
            self.total += 1

    with pytest.raises(TypeError, match=r'Model is a Pydantic model.*pydantic\.dataclasses'):
        ObjectMachine(Model())
    machine = started(Total())
    apply(machine, 'add', {})
    assert machine.snapshot()['parts'] == {'': {'total': 1, 'names': []}}

"""Replicated objects that are written with Pydantic."""

import pydantic
import pydantic.dataclasses

from consensual.objects import command
from tests.unit.objects.test_machine import apply, started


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

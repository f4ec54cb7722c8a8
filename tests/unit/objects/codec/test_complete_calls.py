"""A call is sent as it is only if filling in its defaults would not change it."""

from dataclasses import dataclass

import pytest

from consensual import command
from consensual.objects.machine import ObjectMachine
from consensual.raft import RELEASE
from consensual.raft.commands.handlers import text_for_log
from consensual.raft.core.versions import Program
from consensual.raft.schema.compatibility import activate_schema


@dataclass
class Line:
    count: int = 1


@dataclass
class Shop:
    total: int = 0

    @command
    def add(self, amount: int, times: int = 1) -> None:
        self.total += amount * times

    @command
    def order(self, line: Line) -> None:
        self.total += line.count


@pytest.mark.parametrize(
    ('action', 'text', 'expected'),
    [
        ('add', '{"amount":2,"times":3}', True),
        ('add', '{"amount":2}', False),
        ('add', '{"times":3,"amount":2}', False),
        ('order', '{"line":{"count":2}}', True),
        ('order', '{"line":{}}', False),
    ],
)
def test_validation_tells_whether_a_call_is_complete(action, text, expected):
    machine = ObjectMachine(Shop())
    machine.use(Program(release=RELEASE, shape=activate_schema(machine.shape, '')))
    handler = machine.processors[action]
    assert text_for_log(action, text, handler) == (text, expected)
    assert (handler.complete(text) == text) is expected

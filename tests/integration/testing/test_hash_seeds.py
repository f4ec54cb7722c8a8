"""Commands are repeated with several hash seeds, which finds the order of small sets."""

import os
import socket
from dataclasses import dataclass, field
from functools import singledispatch
from pathlib import Path

import pytest
from pydantic import BaseModel

from consensual import command, context, query
from consensual.testing import CopiesDiffer, Simulation, check_commands
from consensual.testing.hash_order import find_difference

pytestmark = pytest.mark.more


@singledispatch
def choose(names):
    return names


@choose.register(tuple)
def _(names):
    return next(iter(set(names)))


@dataclass
class Match:
    players: set[str] = field(default_factory=set)

    @command
    def join(self, one: str, other: str) -> None:
        self.players |= {one, other}

    @command
    def begin(self) -> str:
        return next(iter(self.players))

    @command
    def forget_timers(self) -> None:
        for name in self.players:
            context().cancel(name)

    @query
    def anybody(self) -> str:
        return next(iter(self.players))


@dataclass
class Toss:
    """Only an overload of its helper has a set."""

    @command
    def begin(self, one: str, other: str) -> str:
        return choose((one, other))


class Form(BaseModel, extra='allow'):
    pass


@dataclass
class Editor:
    """Only an installed package has a set."""

    @command
    def begin(self, one: str, other: str) -> str:
        return next(iter(Form(**{one: 1, other: 2}).model_fields_set))


PAIRS = [(f'ann{number}', f'bob{number}') for number in range(12)]


@pytest.mark.parametrize('type_', [Match, Toss, Editor])
def test_order_of_two_names_is_seldom_missed(type_):
    """With one further hash seed instead of five, about six of these would be missed."""
    reports = []
    for pair in PAIRS:
        calls = [('join', *pair), 'begin'] if type_ is Match else [('begin', *pair)]
        try:
            check_commands(type_, calls)
        except CopiesDiffer as error:
            reports.append(str(error))
    assert len(reports) >= len(PAIRS) - 2
    assert [report for report in reports if 'order of a set' not in report] == []


def test_query_may_return_any_item_of_a_set():
    check_commands(Match, [('join', 'alice', 'bob'), 'anybody'])


def test_timers_may_be_cancelled_in_any_order():
    check_commands(Match, [('join', 'alice', 'bob'), 'forget_timers'])


def make_handlers():
    return {'choose': lambda names: next(iter(set(names)))}


def test_plugin_finds_the_order_of_two_names_in_a_handler():
    with Simulation(make_handlers) as simulation:
        simulation.start_cluster(1)[0].execute('choose', ['alice', 'bob']).result()
    assert 'order of a set' in find_difference()


@dataclass
class Visitor:
    """Signs a guest book with the names that a host may give to its own files."""

    @command
    def visit(self, book: str) -> None:
        with Path(book).open('a', encoding='utf-8') as file:
            file.write(f'{os.environ["PYTHONHASHSEED"]}|{socket.gethostname()}')
            file.write(f'|{os.environ.get("HOSTNAME")}|{os.environ.get("HOME")}\n')


def test_each_hash_seed_has_a_host_with_its_own_name_and_home(tmp_path, monkeypatch):
    monkeypatch.setenv('PYTHONHASHSEED', 'of the test')
    book = tmp_path / 'guests'
    check_commands(Visitor, [('visit', str(book))])
    lines = {*book.read_text(encoding='utf-8').splitlines()}
    hosts = [line.split('|') for line in lines if not line.startswith('of the test')]
    assert [len({*column}) for column in zip(*hosts, strict=True)] == [6, 6, 6, 6]


class MergesOnRestore:
    """Each restore of a used object doubles its state."""

    def __init__(self):
        self.notes = []

    @command
    def add(self, note: int) -> None:
        self.notes.append(note)

    def snapshot(self):
        return [*self.notes]

    def restore(self, value):
        if len(value) > 100:
            raise MemoryError('the check has doubled the state again and again')
        self.notes += value


def test_restore_that_keeps_old_data_is_named_before_the_state_explodes():
    with pytest.raises(CopiesDiffer, match=r'restore\(\)'):
        check_commands(MergesOnRestore, [('add', number) for number in range(12)])

"""`check_commands` finds state in a `cached_property`, even if no call reads it."""

import threading
from dataclasses import dataclass, field
from functools import cached_property

import pytest

from consensual import command, query
from consensual.testing import CopiesDiffer, check_commands


@dataclass
class Guest:
    @cached_property
    def notes(self) -> list[str]:
        return []


class Memo(dict[str, int]):
    """A snapshot may leave out the items of a subclass, so only `check_commands` examines them."""


@dataclass
class Hotel:
    guests: dict[str, Guest] = field(default_factory=dict)
    total: int = 0

    @cached_property
    def table(self) -> dict[str, int]:
        return Memo()

    @cached_property
    def names(self) -> set[str]:
        return {*self.guests}

    @cached_property
    def guard(self) -> object:
        return threading.Lock()

    @command
    def assign(self, name: str) -> None:
        self.table[name] = 7

    @command
    def assign_once(self, name: str) -> None:
        self.table.setdefault(name, 7)

    @command
    def count(self, name: str) -> None:
        self.table[name] = self.table.get(name, 0) + 1

    @command
    def remember(self, name: str) -> None:
        self.names.add(name)

    @command
    def note(self, name: str) -> None:
        self.guests.setdefault(name, Guest()).notes.append('late')

    @command
    def update_index(self, name: str) -> None:
        self.names.add(name)
        self.guests[name] = Guest()

    @command
    def memoise(self, name: str) -> None:
        if name not in self.table:
            self.table[name] = len(name)
        self.total += self.table[name]

    @query
    def memoise_in_query(self, name: str) -> int:
        return self.table.setdefault(name, len(name))

    @command
    def use_guard(self, name: str) -> bool:
        return self.guard != name


@pytest.mark.parametrize(
    ('method', 'place'),
    [
        ('assign', 'Hotel.table'),
        ('assign_once', 'Hotel.table'),
        ('count', 'Hotel.table'),
        ('remember', 'Hotel.names'),
        ('note', 'Guest.notes'),
    ],
)
def test_state_in_a_cached_property_is_found(method: str, place: str) -> None:
    with pytest.raises(CopiesDiffer, match=f'{method}(?=.*{place}).*cached_property'):
        check_commands(Hotel, [(method, 'ann')])


@pytest.mark.parametrize('method', ['update_index', 'memoise', 'memoise_in_query', 'use_guard'])
def test_true_cache_passes(method: str) -> None:
    check_commands(Hotel, [(method, 'ann'), (method, 'bertha')])

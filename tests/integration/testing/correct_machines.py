"""State machines and replicated objects that follow the rules, in ways that a check could mistake.

`MACHINES` and `OBJECTS` have each class with the calls that are repeated in a test.
"""

import asyncio
import logging
import re
from dataclasses import dataclass, field
from datetime import date, timedelta
from functools import cache, cached_property
from itertools import count
from typing import Any, ClassVar
from uuid import UUID, uuid4

from consensual import command, query
from consensual.raft import Context

logger = logging.getLogger(__name__)
message_numbers = count(1)
statistics = {'applied': 0}
ROLES = ['reader']


class Notes:
    """`restore` keeps the lists that it is given, and commands change them."""

    def __init__(self) -> None:
        self.reset()
        self.processors = {'write': self.write}

    def write(self, note: Any) -> Any:
        self.notes.append(note)
        return len(self.notes)

    def reset(self) -> None:
        self.notes: list[Any] = []

    def snapshot(self) -> Any:
        return {'notes': [dict(note) for note in self.notes]}

    def restore(self, value: Any) -> None:
        self.notes = value['notes']


class RestoreTakesValueApart(Notes):
    def restore(self, value: Any) -> None:
        notes, self.notes = value.pop('notes'), []
        while notes:
            self.notes.append(notes.pop(0))


class ChangesParameters(Notes):
    """Changes the parameters at once, and again in later commands."""

    def write(self, note: Any) -> Any:
        note['length'] = len(note.pop('text'))
        for earlier in self.notes:
            earlier['length'] += 1
        return super().write(note)


class ReturnsItsState(Notes):
    """No later command changes the result: each makes a new list."""

    def write(self, note: Any) -> Any:
        self.notes = [*self.notes, note]
        return self.notes


class ReturnsAPartOfItsState(Notes):
    def write(self, note: Any) -> Any:
        super().write(note)
        return note


class CountsItsMessages(Notes):
    def write(self, note: Any) -> Any:
        statistics['applied'] += 1
        logger.debug('message %d of %s', next(message_numbers), statistics)
        return super().write(note)


class HasCachedConstant(Notes):
    @cached_property
    def word(self) -> re.Pattern[str]:
        return re.compile('[a-z]+')

    def write(self, note: Any) -> Any:
        return super().write({'words': self.word.findall(note['text']), 'roles': ROLES})


class Awaits(Notes):
    async def write(self, note: Any) -> Any:
        await asyncio.sleep(0)
        return super().write(note)


class HasTuples(Notes):
    def write(self, note: Any) -> Any:
        return note['text'], super().write(note)

    def snapshot(self) -> Any:
        return (tuple(dict(note) for note in self.notes),)

    def restore(self, value: Any) -> None:
        (self.notes,) = value


class SetAsDict(Notes):
    """Nothing depends on the order of the dict in its snapshots, and nodes do not compare it."""

    def write(self, note: Any) -> Any:
        self.words.update(note['text'].split())
        return len(self.words)

    def reset(self) -> None:
        self.words: set[str] = set()

    def snapshot(self) -> Any:
        return dict.fromkeys(self.words, True)

    def restore(self, value: Any) -> None:
        self.words = set(value)


class AssertsWhatHolds(Notes):
    """Its assertions hold for each log that its callers write, but not for a made-up one."""

    def write(self, note: Any, *, context: Context) -> Any:
        assert note['text'] not in [each['text'] for each in self.notes]
        assert all(each['index'] < context.index for each in self.notes)
        return super().write(note | {'index': context.index})


class HasNamesOfTheKit(Notes):
    parts = 'nut', 'bolt'
    instance = 'first'


class Refuses(Notes):
    """Each exception is the outcome of its command, also one that is no `Exception`."""

    def write(self, note: Any) -> Any:
        errors = ValueError, SystemExit, asyncio.CancelledError
        raise errors[super().write(note) % len(errors)](note['text'])


class AwaitsAndRefuses(Refuses):
    async def write(self, note: Any) -> Any:
        await asyncio.sleep(0)
        return super().write(note)


MACHINES = (
    Notes,
    RestoreTakesValueApart,
    ChangesParameters,
    ReturnsItsState,
    ReturnsAPartOfItsState,
    CountsItsMessages,
    HasCachedConstant,
    Awaits,
    HasTuples,
    SetAsDict,
    AssertsWhatHolds,
    HasNamesOfTheKit,
    Refuses,
    AwaitsAndRefuses,
)
"""Each has the command `write`, whose parameters are a dict with a `text`."""


@dataclass
class Diary:
    lines: list[str] = field(default_factory=list)

    @command
    def write(self, text: str) -> list[str]:
        self.lines.append(text)
        return self.lines

    @query
    def read(self) -> list[str]:
        return self.lines


class OwnSnapshots:
    """`restore` keeps the list, and the order of the dict is that of a set."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.words: set[str] = set()

    @command
    def write(self, text: str) -> None:
        self.lines.append(text)
        self.words.update(text.split())

    @query
    def read(self) -> list[str]:
        return self.lines

    def snapshot(self) -> Any:
        return {'lines': [*self.lines], 'words': dict.fromkeys(self.words, True)}

    def restore(self, value: Any) -> None:
        self.lines, self.words = value.pop('lines'), set(value.pop('words'))


class LoggingDiary(Diary):
    CALLS: ClassVar[list[str]] = []

    @command
    def write(self, text: str) -> None:
        statistics['applied'] += 1
        self.CALLS.append(text)
        logger.debug('message %d of %s', next(message_numbers), statistics)
        self.lines.append(text)


class CachingDiary(Diary):
    @cached_property
    def word(self) -> re.Pattern[str]:
        return re.compile('[a-z]+')

    @command
    def write(self, text: str) -> None:
        self.lines += map(capitalise, self.word.findall(text))

    @query
    def read(self) -> list[str]:
        return [line for line in self.lines if self.word.search(line)]


@cache
def capitalise(word: str) -> str:
    return word.capitalize()


class DiaryThatDropsItsCache(Diary):
    @cached_property
    def ordered(self) -> list[str]:
        return sorted(self.lines)

    @command
    def write(self, text: str) -> None:
        self.lines.append(text)
        vars(self).pop('ordered', None)

    @query
    def read(self) -> list[str]:
        return self.ordered


@dataclass
class DiaryWithConstant(Diary):
    """Nothing changes the list that the state shares with the module."""

    roles: list[str] = field(default_factory=list)

    @command
    def write(self, text: str) -> None:
        self.lines.append(text)
        self.roles = ROLES


@dataclass
class Price:
    cents: int

    def __post_init__(self) -> None:
        self.cents += self.cents // 5


@dataclass
class DiaryWithTax(Diary):
    """A restore does not add the tax again."""

    prices: list[Price] = field(default_factory=list)

    @command
    def write(self, text: str) -> None:
        self.prices.append(Price(100 * len(text)))


@dataclass
class Visit:
    """The node that sends a visit makes its id and its date. The others restore it as it was."""

    day: date
    id: UUID = field(default_factory=uuid4)
    booked: date = field(init=False)

    def __post_init__(self) -> None:
        self.booked = date.today()  # noqa: DTZ011
        if self.day < date.today():  # noqa: DTZ011
            raise ValueError(f'{self.day} has passed')

    @classmethod
    def soon(cls) -> 'Visit':
        return cls(date.today() + timedelta(days=7))  # noqa: DTZ011


@dataclass
class Calendar:
    visits: list[Visit] = field(default_factory=list)

    @command
    def book(self, visit: Visit) -> int:
        self.visits.append(visit)
        return len(self.visits)


OBJECTS = (
    Diary,
    OwnSnapshots,
    LoggingDiary,
    CachingDiary,
    DiaryThatDropsItsCache,
    DiaryWithConstant,
    DiaryWithTax,
)
"""Each has the command `write(text)` and the query `read()`."""

"""`Moves`: tells a record that a transaction moves to another key from one that it copies.

Unknown fields may be secrets that a narrow class hides, so a write withholds them from another key.
They are added before the commit, if the transaction removes the original.

A record is first sought at its home. One that an earlier call has read may have gone elsewhere
since, so it is then sought by its content, in all that the transaction removes.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

from msgspec import json

from consensual.raft.errors import InvalidParameters
from consensual.store.keyspace.shadows import (
    NESTED,
    Fields,
    Home,
    Read,
    Write,
    add_fields,
    survivors,
)

if TYPE_CHECKING:
    from consensual.store.keyspace.attempts import Attempt

Verdicts = dict[str, bool | None]  # by home: whether a record leaves it; None if that is unclear


class Moves:
    """What one run of a transaction has done with records. `Objects` fills its attributes."""

    def __init__(self) -> None:
        self.writes: dict[str, Write] = {}  # the latest of each key, if any field is unknown
        self.retyped: list[Write] = []  # those that were then read through another type
        self.reads: dict[tuple[str, Any], Read] = {}  # of stored values, by key and type
        self.own_reads: set[Read] = set()
        self.deleted: set[str] = set()  # the keys, even if they were set again
        self._moved: dict[Fields, list[str]] = {}  # the homes that each record leaves

    async def complete(self, attempt: 'Attempt') -> dict[str, bytes]:
        """Return new JSON for the keys that have got a record which has left its own key."""
        self._moved = {}
        if strays := self._find_moves(attempt):
            await self._seek(strays, attempt)
        for write in self.retyped:
            for _, fields in write.withheld:
                if fields in self._moved:
                    raise InvalidParameters(
                        f'nothing was written, because the record that moves to {write.key!r} '
                        f'would lose its fields {list(fields.values)} when another type reads or '
                        'edits it: do that in another transaction'
                    )
        return {
            it.key: it.codec.encode(it.key, it.codec.decode(it.key, it.data), it.tree)
            for it in self._add_moved_fields()
        }

    def confirm(self) -> None:
        """After the commit, note where the records are, for objects that outlive it."""
        for fields, left in self._moved.items():
            for key in left:
                fields.homes[key] = None
        for write in self.writes.values():
            if write.fields:
                write.own.update(fields for _, fields in write.withheld if fields in self._moved)
                write.note_homes(write.tree, 0, Read(write.codec))

    def _add_moved_fields(self) -> list[Write]:
        """Add their fields to the trees of moved records. Return the writes that have any."""
        changed = {}
        for write in self.writes.values():
            for tree, fields in write.withheld:
                if fields in self._moved:
                    add_fields(tree, fields)
                    changed[write.key] = write
        return list(changed.values())

    def _find_moves(self, attempt: 'Attempt') -> dict[Fields, Verdicts]:
        """Note the records that leave a home. Return the other withheld ones of earlier calls."""
        strays: dict[Fields, Verdicts] = {}
        for write in *self.retyped, *self.writes.values():
            for fields in write.fields.values():
                is_withheld = fields not in write.own
                if not is_withheld and len(fields.homes) == 1:  # with more, it may be moving back
                    continue
                homes = {key: home for key, home in fields.homes.copy().items() if home}
                verdicts = {it: self._has_left(fields, it, homes[it], attempt) for it in homes}
                if left := [key for key in homes if verdicts[key]]:
                    self._moved[fields] = left
                elif is_withheld and self.own_reads.isdisjoint(it.read for it in homes.values()):
                    strays[fields] = verdicts
                elif is_withheld and None in verdicts.values():
                    raise _unclear(fields)
        for write in self.writes.values() if strays else ():
            for fields in write.own:  # it is saved at a home, so any other key gets a copy
                strays.pop(fields, None)
        return strays

    def _has_left(self, fields: Fields, key: str, home: Home, attempt: 'Attempt') -> bool | None:
        """Return whether the transaction removes a record from a key; None if that is unclear."""
        write = self.writes.get(key)
        read = home.read
        if write is None:
            return not attempt.survives(key)
        if write.codec.type_ == read.codec.type_:
            if read not in self.own_reads:  # an earlier call has read it, so the key may differ
                read = self.reads.get((key, read.codec.type_), read)
            return write.drops(fields, home.identity, read)
        if key not in self.deleted:
            return False  # the other type may know the fields
        may_keep_fields = any(json.encode(name) in write.data for name in fields.values)
        return None if may_keep_fields else True

    async def _seek(self, strays: dict[Fields, Verdicts], attempt: 'Attempt') -> None:
        """Note which records of earlier calls have moved, though none seems to leave its home."""
        names = {name for fields in strays for name in fields.values}
        before, homes = _Census(names), _Census(names)
        before.add(await attempt.peek(attempt.writes))
        if before.trees or attempt.cleared:
            homes.add(await attempt.peek({key for it in strays.values() for key in it}))
        strays = {
            fields: verdicts
            for fields, verdicts in strays.items()
            if None in verdicts.values() or not homes.has(verdicts, fields, fields.record)
        }
        if strays:
            async for page in attempt.peek_cleared():
                before.add(page)
        after = _Census(names)
        after.add({key: attempt.find(key) for key in before.trees})
        targets: defaultdict[Fields, set[str]] = defaultdict(set)
        for write in self.writes.values():
            for _, fields in write.withheld:
                targets[fields].add(write.key)
        for fields, verdicts in strays.items():
            if _has_strayed(fields, verdicts, targets[fields], before, after, homes):
                self._moved[fields] = list(verdicts)


class _Census:
    """The records, at any depth, in those stored values that mention one of some fields."""

    def __init__(self, names: set[str]) -> None:
        self.trees: dict[str, Any] = {}
        self._names = list(map(json.encode, names))
        self._indexes: dict[tuple[Any, ...], defaultdict[bytes, Counter[str]]] = {}

    def add(self, stored: dict[str, bytes | None]) -> None:
        for key, data in stored.items():
            if data and any(name in data for name in self._names):
                self.trees[key] = json.decode(data)

    def count(self, fields: Fields, part: dict[str, Any]) -> Counter[str]:
        """Count for each key the records that have the same unknown fields, and these values."""
        names = tuple(fields.values), tuple(part)
        if names not in self._indexes:
            index = self._indexes[names] = defaultdict(Counter)
            for key, tree in self.trees.items():
                for record in _find_records(tree):
                    if record.keys() >= fields.values.keys():
                        index[json.encode(list(map(record.get, part)), order='sorted')][key] += 1
        return self._indexes[names][json.encode(list(part.values()), order='sorted')]

    def has(self, keys: Iterable[str], fields: Fields, part: dict[str, Any]) -> bool:
        return any(self.count(fields, part)[key] for key in keys)


def _has_strayed(
    fields: Fields,
    verdicts: Verdicts,
    targets: set[str],
    before: _Census,
    after: _Census,
    homes: _Census,
) -> bool:
    """Return whether a record is among those that a transaction removes.

    targets: the keys that get the record.
    Raises if that is unclear, as when a removed record has only its known or its unknown values.
    """

    def find_losses(part: dict[str, Any]) -> Iterator[str]:
        counts = before.count(fields, part)
        return (
            key
            for key in counts
            if verdicts.get(key) is not False  # at such a home, the record is at most edited
            and counts[key] > after.count(fields, part)[key]
            and before.count(fields, {})[key] > after.count(fields, {})[key]
        )

    if any(find_losses(fields.record)) and not after.has(verdicts, fields, fields.record):
        return True
    known = {name: item for name, item in fields.record.items() if name not in fields.values}
    halves = known, fields.values
    if None not in verdicts.values():
        if not any(key for half in halves for key in find_losses(half)):
            return False
        if any(homes.has(verdicts, fields, half) for half in halves):
            return False  # it has changed, but seems to be still at home
        if targets and targets.issubset(find_losses(fields.values)):
            return True  # those keys had the same unknown values, so nothing is disclosed
    raise _unclear(fields)


def _find_records(tree: Any) -> Iterator[dict[str, Any]]:
    branches = [tree] if type(tree) in NESTED else []
    for branch in branches:  # the list grows
        if isinstance(branch, dict):
            yield branch
        items = branch.values() if isinstance(branch, dict) else branch
        branches += (it for it in items if type(it) in NESTED)


def _unclear(fields: Fields) -> InvalidParameters:
    return InvalidParameters(
        f'nothing was written, because a record of {fields.key!r} has the fields '
        f'{list(fields.values)}, which its class lacks, and its write to another key could '
        'be a move or a copy. To move it, read it inside the transaction, and use one type for '
        'each key. To copy it without them, pass copy.deepcopy(value)'
    )


def refuse_half_of_move(key: str, value: Any) -> None:
    """Raise if a lone `set` copies a whole value without its fields: a `delete` may come next."""
    _, shadow = survivors.get(id(value)) or (None, None)
    if shadow is None or len(shadow.path) != 1 or shadow.path == (key,):
        return
    shadows = [shadow]
    for shadow in shadows:  # the list grows
        if shadow.fields and key not in shadow.fields.homes:
            raise InvalidParameters(
                f'cannot set {key!r}: the value of {shadow.fields.key!r} has the fields '
                f'{list(shadow.fields.values)}, which its class lacks. To move it with them, set '
                'and delete in one transact(). To copy it without them, pass copy.deepcopy(value)'
            )
        shadows += shadow.parts.values()

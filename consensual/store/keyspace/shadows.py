"""Shadows: the unknown fields of the records that were read, and how a write restores them.

A stored field is unknown if it is missing when the decoded value is encoded again. That needs no
schema, so it works alike for every kind of class. A *tree* is a value as JSON types. Members of a
set that differ only in unknown fields are one member.

Unknown fields stay with their place, and also follow an object that is written elsewhere or later.
A rule by place alone would need no state, but loses them in a move, and swaps them in a sort. A
dict or a class with slots can neither carry them nor be referenced weakly. So `_Survivors` holds
such objects, and only `getrefcount` can tell when the application has dropped one.
"""

from array import array
from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import chain
from sys import getrefcount
from typing import Any
from weakref import ref

from msgspec import Struct, json

from consensual.raft.errors import InvalidParameters
from consensual.store.keyspace.values import Codec, find_parts, to_json

_CONTAINERS = dict, list, tuple, set, frozenset, deque
NESTED = frozenset({dict, list})


class Home(Struct):
    """Where a key had a record, at its latest read or commit."""

    read: 'Read'
    identity: int  # see `_identify`


class Fields(Struct, eq=False):
    """The unknown fields of one stored record. It has at least one."""

    values: dict[str, Any]
    key: str  # from which the record was read
    homes: dict[str, Home | None]  # for `key` and those to which it has moved; None if it has left
    record: dict[str, Any]  # its whole tree, as last read or committed


class Shadow(Struct, eq=False):
    """The unknown fields of one record or container, and the shadows of those that it contains."""

    type_: type
    is_read: bool  # otherwise the application has made the object, and has written it
    path: tuple[str | int, ...] = ()  # the key and the names at which it was read
    fields: Fields | None = None
    parts: 'dict[str | int, Shadow]' = {}  # a str is a place; an int is a member of a list or set


Shadows = dict[int, tuple[Any, Shadow]]  # by id: a reference, so that the id is not reused


class _Survivors(Shadows):
    """The shadows of values with unknown fields, for as long as the application has the objects."""

    _sweep_at = 100

    def add(self, found: Shadows, top: Any, size: int) -> None:
        self._sweep_at -= size // 100  # one entry can hold a large value
        for number, (value, shadow) in found.items():
            if value is top or shadow.fields or not isinstance(value, _CONTAINERS):
                self[number] = value, shadow
                with suppress(TypeError):  # a dict, a list or a class with slots needs the sweep
                    self[number] = ref(value, partial(self.pop, number)), shadow
        if len(self) > self._sweep_at:
            entry = object(), Shadow(object, is_read=False)
            unused = getrefcount(entry[0])
            for number in list(self):  # each parent comes before its parts, and releases them
                entry = self.get(number, entry)
                if type(entry[0]) is not ref and getrefcount(entry[0]) <= unused:
                    self.pop(number, None)
            self._sweep_at = 100 + 2 * len(self)


survivors = _Survivors()


class Write:
    """One call of `set`. A record is *loose* if a list or set has left it without a place."""

    def __init__(self, codec: Codec, key: str, shadows: Shadows, place: Shadow | None) -> None:
        self.codec = codec
        self.key = key
        self.fields: dict[int, Fields] = {}  # by the id of their record's tree
        self.withheld: list[tuple[dict[str, Any], Fields]] = []  # trees of records of other keys
        self.own: set[Fields] = set()  # of the records that this key stores with them
        self.data = b''  # the JSON
        self._losses: dict[Read, tuple[Counter[int], bool]] = {}  # a cache for `drops`
        self._shadows = shadows
        self._place = place
        self._new: Shadows = {}
        self._added: set[tuple[type, bool]] = set()  # the class, and whether the record is loose
        self._kept: dict[Shadow, Shadow] = {}  # each shadow that is written, and its successor

    def run(self, value: Any, data: bytes) -> tuple[bytes, Shadow]:
        """Return the JSON of a value with the unknown fields of this key, and its shadow."""
        codec, key = self.codec, self.key
        tree = self.tree = json.decode(data)
        shadow = self._restore(value, tree, self._place, is_loose=False)
        for old in self._place, *self._kept:
            if old and (lost := self._find_copied(old, is_loose=False)) and lost.fields:
                raise InvalidParameters(
                    f'cannot set {key!r}: it drops a {lost.type_.__name__} with the fields '
                    f'{list(lost.fields.values)}, which this version lacks, and adds one that may '
                    'be a copy. Change the record in place, or remove and add in two calls of set()'
                )
        if any(old.fields for old in self._kept):
            data = codec.encode(key, value, tree)
            survivors.add(self._new, value, len(data))
        for old, successor in self._kept.items():
            if successor.is_read:  # the next `set` of this object starts from here
                old.parts = successor.parts
        return data, shadow

    def drops(self, fields: Fields, identity: int, read: 'Read') -> bool | None:
        """Return whether this write removes a record from those that the key had at a read.

        Returns None if that read lacks the record, which may have changed, and any is removed.
        """
        if fields in self.own:
            return False
        if read not in self._losses:
            losses = Counter(read.identities)
            losses.subtract(home.identity for it in self.own if (home := it.homes[self.key]))
            self._losses[read] = losses, any(count > 0 for count in losses.values())
        losses, drops_any = self._losses[read]
        if identity not in losses and drops_any:
            return None
        return losses[identity] > 0

    def note_homes(self, tree: Any, identity: int, read: 'Read') -> None:
        """Tell the records of a committed tree where they are now, as a read would."""
        fields = self.fields.get(id(tree))
        if fields and fields in self.own:
            fields.homes[self.key] = Home(read, identity)
            fields.record = tree
            read.identities.append(identity)
        for name, branch in tree.items() if isinstance(tree, dict) else enumerate(tree):
            if type(branch) in NESTED and not (fields and name in fields.values):
                self.note_homes(branch, _identify(identity, name, branch), read)

    def _restore(self, value: Any, tree: Any, place: Shadow | None, *, is_loose: bool) -> Shadow:
        """Add the unknown fields of a value and of its parts to `tree`, and return its shadow."""
        _, own = self._shadows.get(id(value)) or survivors.get(id(value)) or (None, None)
        if place and place.type_ is not type(value) and not isinstance(value, _CONTAINERS):
            place = None  # the fields of another member of a union mean nothing to this one
        if own and place and own.path == place.path and id(value) not in self._shadows:
            own = place  # the transaction has read this very record again, so that is newer
        shadow = Shadow(type(value), is_read=own is not None and own.is_read)
        origin = own if shadow.is_read else place
        if not own:
            self._new[id(value)] = value, shadow
        if not own and not origin:
            self._added.add((type(value), is_loose))
        for name, part, branch in _split(value, tree):
            is_member = isinstance(name, int)
            inner = origin.parts.get(name) if origin and not is_member else None
            is_inner_loose = is_member or (is_loose and not origin)
            shadow.parts[name] = self._restore(part, branch, inner, is_loose=is_inner_loose)
        if origin and origin.fields and isinstance(tree, dict):
            shadow.fields = self.fields[id(tree)] = origin.fields
            if self.key in origin.fields.homes:
                self.own.add(origin.fields)
                add_fields(tree, origin.fields)
            else:
                self.withheld.append((tree, origin.fields))
        if origin and (shadow.is_read or origin not in self._kept):
            self._kept[origin] = shadow
        return origin if origin and shadow.is_read else shadow

    def _find_copied(self, old: Shadow, *, is_loose: bool) -> Shadow | None:
        """Return a dropped record with unknown fields, of which a new record may be a copy."""
        is_suspect = (old.type_, True) in self._added or (old.type_, not is_loose) in self._added
        if old.fields and is_suspect and old not in self._kept:
            return old
        for name, part in old.parts.items():
            is_part_loose = is_loose or isinstance(name, int)
            if part not in self._kept and (lost := self._find_copied(part, is_loose=is_part_loose)):
                return lost
        return None


def add_fields(tree: dict[str, Any], fields: Fields) -> None:
    """Give the tree of a record its unknown fields."""
    tree.update({name: item for name, item in fields.values.items() if name not in tree})


class Read:
    """The records with unknown fields that a key had at one read, or after one commit."""

    def __init__(self, codec: Codec) -> None:
        self.codec = codec
        self.identities = array('q')  # compact, because one surviving record keeps them all

    def trace(
        self,
        value: Any,
        trees: tuple[Any, Any],
        path: tuple[str | int, ...],
        identity: int,
        found: Shadows,
        written: dict[int, Fields],
    ) -> Shadow:
        """Return the shadow of a decoded value, and add it and those of its parts to `found`.

        trees: the value as it is encoded again, and as it is stored.
        identity: see `_identify`. It is 0 for a whole value.
        written: the fields of the write, if the transaction reads its own. They keep their origin.
        """
        tree, stored = trees
        is_exact = tree is stored
        shadow = Shadow(type(value), is_read=True, path=path)
        found[id(value)] = value, shadow
        if isinstance(stored, list):
            stored = _match(tree, stored)
        elif id(stored) in written:
            shadow.fields = written[id(stored)]
        elif not is_exact:
            # A dict has no fields: if it lacks a stored key, a validator has removed it on purpose.
            is_dict = isinstance(value, dict) and value is not tree
            unknown = () if is_dict and not self.codec.has_typed_dict else stored.items()
            if values := {name: item for name, item in unknown if name not in tree}:
                key = str(path[0])
                shadow.fields = Fields(values, key, {key: Home(self, identity)}, stored)
                self.identities.append(identity)
        for name, part, branch in _split(value, tree):
            if type(stored.get(name)) is type(branch):
                trees = branch, stored[name]
                inner = 0 if is_exact else _identify(identity, name, stored[name])
                shadow.parts[name] = self.trace(part, trees, (*path, name), inner, found, written)
        return shadow


def _identify(parent: int, name: str | int, stored: Any) -> int:
    """Return what all reads of a part share: a hash of its path within the key.

    A list can shift, so the hash has the JSON of a member instead of its index.
    """
    return hash((parent, name if isinstance(name, str) else json.encode(stored, order='sorted')))


def _split(value: Any, tree: Any) -> list[tuple[str | int, Any, Any]]:
    """Return the name, object and tree of each inner record or container."""
    branches = tree if isinstance(tree, dict) else dict(enumerate(tree))
    if NESTED.isdisjoint(map(type, branches.values())):
        return []
    value = value.root if getattr(value, '__pydantic_root_model__', False) else value
    parts = find_parts(value) or {}
    if isinstance(value, dict) and parts.keys() != branches.keys():  # JSON has only str keys
        parts = dict(zip(branches, parts.values(), strict=False))
    elif isinstance(value, set | frozenset) and isinstance(tree, list):  # a serialiser may sort it
        with suppress(TypeError):
            trees = json.decode(to_json(list(value)))
            members = dict(zip(map(id, trees), value, strict=True))
            parts = {index: members[id(it)] for index, it in _match(tree, trees).items()}
    # If a serialiser hides an object, its tree stands in for it, and counts as a new object.
    return [(it, parts.get(it, sub), sub) for it, sub in branches.items() if type(sub) in NESTED]


def _match(trees: list[Any], stored: list[Any]) -> dict[int, Any]:
    """Return the stored item that each item was decoded from: a set or a validator reorders them.

    Items are recognised by the fields that decoding has not changed, and then by their order.
    """
    if trees == stored:
        return dict(enumerate(stored))
    ours, theirs = ([list(_flatten(it, ())) for it in items] for items in (trees, stored))
    counts = Counter(chain(*ours))
    paths = {path for path, _ in counts} - {path for path, _ in counts - Counter(chain(*theirs))}
    alike: defaultdict[frozenset[Any], deque[int]] = defaultdict(deque)
    for index, leaves in enumerate(theirs):
        alike[frozenset(it for it in leaves if it[0] in paths)].append(index)
    queues = [alike[frozenset(it for it in leaves if it[0] in paths)] for leaves in ours]
    found = {number: stored[queue.popleft()] for number, queue in enumerate(queues) if queue}
    rest = [stored[index] for index in sorted(chain(*alike.values()))]
    return found | dict(zip(sorted(set(range(len(trees))) - found.keys()), rest, strict=False))


def _flatten(tree: Any, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield each scalar of a tree, with the names that lead to it."""
    if isinstance(tree, dict):
        for name, branch in tree.items():
            yield from _flatten(branch, (*path, name))
    elif isinstance(tree, list):
        for branch in tree:
            yield from _flatten(branch, path)
    else:
        yield path, tree

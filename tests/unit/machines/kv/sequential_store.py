"""`SequentialStore`: a simple specification of `KeyValueStore`, and a check of histories with it.

The specification applies one command after another to dicts, without any of the store's code. It
knows the actions and queries that `test_store_histories.py` sends.

A store under faults is compared with it in two steps. `LogOfCommands` applies the cluster's log to
the specification. So the outcome of every command is known, also of those whose caller got none,
and an expiry depends only on the time of the cluster that is in the log. Then `check` finds out
whether all calls agree with the order of the log: each command took effect between its call and its
return, and each query returned the state at an instant between its own.
"""

import json
import operator
from collections.abc import Iterator, Mapping
from copy import copy
from math import inf
from typing import Any, NamedTuple

from consensual.machines import KeyValueStore
from consensual.machines.kv import store as key_value_store
from consensual.raft import Context, Processor
from consensual.testing import Model, Operation, Returned, Simulation

RELATIONS = {'=': operator.eq, '!=': operator.ne, '<': operator.lt, '>': operator.gt}


class IndexedStore(KeyValueStore):
    """A store whose results have the command's index and downtime, for `LogOfCommands`."""

    def __init__(self) -> None:
        super().__init__()
        self.processors = {name: _indexed(each) for name, each in self.processors.items()}


def _indexed(processor: Processor) -> Processor:
    def process(parameters: Any, *, context: Context) -> Any:
        result = processor(parameters, context=context)
        return {'index': context.index, 'downtime': context.downtime, 'result': result}

    if hasattr(processor, 'decode'):
        process.decode = processor.decode  # type: ignore[attr-defined]
    return process


def as_text(record: Mapping[str, Any]) -> str:
    """Return a record as a transaction returns it."""
    return ' '.join(map(str, record.values()))


class Written(NamedTuple):
    """A change of a key as a watcher sees it. A deleted key has the value None."""

    revision: int
    key: str
    value: str | None


class SequentialStore:
    """The specification. All its items are replaced and never changed, so `copy` is enough.

    records: the fields of each key, in the order in which `as_text` returns them.
    ends: when keys with a time to live of their own expire.
    leases: the time to live and the end of each lease, without the downtime.
    past: the records at each revision.
    changes: all changes since the beginning.
    """

    def __init__(self) -> None:
        self.time = self.downtime = 0.0
        self.revision = 1
        self.compacted_revision = 0
        self.records: dict[str, dict[str, Any]] = {}
        self.ends: dict[str, float] = {}
        self.leases: dict[int, tuple[float, float]] = {}
        self.past: dict[int, dict[str, dict[str, Any]]] = {1: {}}
        self.changes: tuple[Written, ...] = ()

    def apply(self, action: str, parameters: Any, time: float, downtime: float) -> Any:
        """Let things expire whose time has come, each by itself, then apply a command.

        The earliest ones come first, until so many keys are deleted that the next command goes on.
        """
        self.time, self.downtime = time, downtime
        keys: list[tuple[float, int, Any]] = [(end, 0, key) for key, end in self.ends.items()]
        leases = [(end + downtime, 1, lease) for lease, (_, end) in self.leases.items()]
        deleted = 0
        for end, is_lease, name in sorted([*keys, *leases]):
            if end > time or deleted >= key_value_store.EXPIRY_LIMIT:
                break
            deleted += max(1, len(self.keys_of(name))) if is_lease else 1
            self.end_lease(name) if is_lease else self.change({name: None})
        if action in ('cas', 'delete') and self.ends.get(parameters['key'], inf) <= time:
            self.change({parameters['key']: None})
        return getattr(self, action)(**(parameters or {}))

    def change(self, writes: Mapping[str, dict[str, Any] | None]) -> None:
        """Write or delete keys in a new revision. Does nothing if there are none."""
        if not writes:
            return
        self.revision += 1
        records, ends = {**self.records}, {**self.ends}
        for key, fields in writes.items():
            old = records.pop(key, None)
            ends.pop(key, None)
            if fields is not None:
                records[key] = {
                    'mod_revision': self.revision,
                    'create_revision': old['create_revision'] if old else self.revision,
                    'version': old['version'] + 1 if old else 1,
                    'lease': fields.get('lease', 0),
                    'value': fields['value'],
                }
            value = None if fields is None else json.loads(fields['value'])
            self.changes += (Written(self.revision, key, value),)
        self.records, self.ends = records, ends
        self.past = {**self.past, self.revision: records}

    def end_lease(self, lease: int) -> None:
        """Remove a lease and its keys."""
        self.leases = {other: it for other, it in self.leases.items() if other != lease}
        self.change(dict.fromkeys(self.keys_of(lease)))

    def keys_of(self, lease: int) -> list[str]:
        """Return the keys of a lease, in order."""
        return sorted(key for key, record in self.records.items() if record['lease'] == lease)

    # actions

    def put(self, key: str, value: Any, ttl: float | None = None) -> Any:
        """Write a key without a lease."""
        self.change({key: {'value': json.dumps(value)}})
        if ttl is not None:
            self.ends = {**self.ends, key: self.time + ttl}
        return {'version': self.revision}

    def cas(self, key: str, value: Any, **condition: Any) -> Any:
        """Write a key if it has the `expected` value, or that `version`."""
        present = self.get(key) or {'value': None, 'version': None}
        if condition not in ({'expected': present['value']}, {'version': present['version']}):
            return {'succeeded': False, 'version': present['version']}
        return {'succeeded': True, **self.put(key, value)}

    def delete(self, key: str) -> Any:
        """Delete a key."""
        is_there = key in self.records
        self.change({key: None} if is_there else {})
        return {'deleted': is_there}

    def transaction(self, compare: Any = (), success: Any = (), failure: Any = ()) -> Any:
        """Compare, then read or write. No key is written twice, and reads come first."""
        succeeded = all(map(self.is_true, compare))
        steps = success if succeeded else failure
        writes: dict[str, dict[str, Any] | None] = {}
        responses = []
        for step in steps:
            match step:
                case {'op': 'range'}:
                    if (revision := step.get('revision', 0)) > self.revision:
                        return self.refuse('mvcc: required revision is a future revision')
                    if revision and revision < self.compacted_revision:
                        return self.refuse('mvcc: required revision has been compacted')
                    records = self.past[revision or self.revision]
                    found = [key for key in sorted(records) if is_in(key, step)]
                    texts = {key: as_text(records[key]) for key in found}
                    response = {'records': texts, 'more': False, 'count': len(found)}
                case {'op': 'put', 'key': key, 'value': value, 'lease': lease}:
                    if lease and lease not in self.leases:
                        return self.refuse('requested lease not found')
                    writes[key] = {'value': value, 'lease': lease}
                    previous = self.records.get(key)
                    response = {'previous': as_text(previous)} if previous else {}
                case {'op': 'delete'}:
                    found = [key for key in sorted(self.records) if is_in(key, step)]
                    writes |= dict.fromkeys(found)
                    response = {'deleted': len(found)}
            responses.append((self.revision + bool(writes), response))
        self.change(writes)
        return {
            'revision': self.revision,
            'succeeded': succeeded,
            'responses': [{'revision': revision, **each} for revision, each in responses],
        }

    def is_true(self, condition: Any) -> bool:
        """Return whether the condition is true for its key. A missing key has the numbers 0."""
        field = condition['field']
        record = self.records.get(condition['key'], {})
        if field == 'value' and not record:
            return False
        return bool(RELATIONS[condition['relation']](record.get(field, 0), condition['operand']))

    def refuse(self, error: str) -> Any:
        """Return the result of a command that is not possible."""
        return {'revision': self.revision, 'error': error}

    def grant(self, id: int, ttl: float) -> Any:  # noqa: A002 - the name of the parameter
        """Create a lease."""
        if id in self.leases:
            return {'error': 'lease already exists'}
        self.leases = {**self.leases, id: (ttl, self.time - self.downtime + ttl)}
        return {'id': id, 'ttl': ttl, 'revision': self.revision}

    def keep_alive(self, id: int) -> Any:  # noqa: A002
        """Start the time of a lease anew."""
        ttl, _ = self.leases.get(id, (None, None))
        if ttl is not None:
            self.leases = {**self.leases, id: (ttl, self.time - self.downtime + ttl)}
        return {'ttl': ttl, 'revision': self.revision}

    def revoke(self, id: int) -> Any:  # noqa: A002
        """End a lease."""
        if id not in self.leases:
            return {'error': 'requested lease not found'}
        self.end_lease(id)
        return {'revision': self.revision}

    def compact(self, revision: int) -> Any:
        """Forget the changes before a revision."""
        if revision > self.revision:
            return {'error': 'mvcc: required revision is a future revision'}
        if revision <= self.compacted_revision and (revision or self.compacted_revision):
            return {'error': 'mvcc: required revision has been compacted'}
        self.compacted_revision = revision
        return {'revision': self.revision}

    def expire(self) -> None:
        """Do nothing: every command lets keys and leases expire."""

    # queries

    def get(self, key: str) -> Any:
        """Return a value and its version."""
        record = self.records.get(key)
        return record and {'value': json.loads(record['value']), 'version': record['mod_revision']}

    read = transaction

    def lease(self, id: int) -> Any:  # noqa: A002
        """Return what remains of a lease, and its keys."""
        ttl, end = self.leases.get(id, (None, None))
        return {
            'ttl': ttl,
            'remaining': None if end is None else max(0, end - (self.time - self.downtime)),
            'keys': self.keys_of(id),
            'revision': self.revision,
        }


def is_in(key: str, keys: Mapping[str, Any]) -> bool:
    """Return whether a key is in the range that an operation of a transaction has."""
    end = keys.get('end')
    return bool(keys['key'] <= key < end if end else key == keys['key'])


class Command(NamedTuple):
    """A command of the log.

    result: what the store returned.
    store: the specification after the command.
    expected: what the specification returned.
    """

    action: str
    parameters: Any
    time: float
    result: Any
    store: SequentialStore
    expected: Any

    def __str__(self) -> str:
        call = f'{self.action}({self.parameters}) at {self.time}'
        return f'{call} returned {self.result} instead of {self.expected}'


class LogOfCommands(Model[int]):
    """The commands that a cluster of `IndexedStore` has applied, as a model of its history.

    The state of the model is the number of commands that were applied so far.
    """

    def __init__(self, simulation: Simulation) -> None:
        store = SequentialStore()
        self.commands = [Command('', None, 0.0, None, store, None)]
        self._positions: dict[int, int] = {}  # of commands, by log index
        for index, applied in sorted(simulation.applied.items()):
            action, text = applied.key
            parameters = json.loads(text)
            store = copy(store)
            outcome = json.loads(str(applied.outcome))
            expected = store.apply(action, parameters, applied.time, outcome['downtime'])
            result = outcome['result']
            self._positions[index] = len(self.commands)
            self.commands.append(Command(action, parameters, applied.time, result, store, expected))

    @property
    def store(self) -> SequentialStore:
        """The specification after all commands."""
        return self.commands[-1].store

    def wrong_results(self) -> list[Command]:
        """Return the commands whose result is not that of the specification."""
        return [command for command in self.commands if command.result != command.expected]

    def operations(self, simulation: Simulation) -> Iterator[Operation]:
        """Yield the calls that have returned, and all other commands of the log.

        The latter may have taken effect at any time.
        """
        missing = {*range(1, len(self.commands))}
        for each in simulation.history:
            match each.request, each.outcome:
                case _, Returned({'index': int(index), 'result': result}):
                    position = self._positions[index]
                    missing.discard(position)
                    request, outcome = ('command', position), Returned(result)
                    yield Operation(each.client, request, outcome, each.called, each.returned)
                case (name, _), Returned() if name != 'changes':
                    yield each
        for position in missing:
            outcome = Returned(self.commands[position].result)
            yield Operation('', ('command', position), outcome, 0.0)

    def init(self) -> int:
        """Return 0: no command was applied."""
        return 0

    def step(self, state: int, request: Any) -> tuple[int, Any]:
        """Apply the next command of the log, or answer a query."""
        match request:
            case ('command', int(position)):
                if position != state + 1:
                    return state, 'not the next command'
                return position, self.commands[position].expected
            case (name, parameters):
                return state, getattr(self.commands[state].store, name)(**parameters)
        self.refuse(request)

    def is_reading(self, request: Any, output: Any) -> bool:  # noqa: ARG002
        """Return True for queries."""
        return bool(request[0] != 'command')

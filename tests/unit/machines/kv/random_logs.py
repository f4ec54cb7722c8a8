"""Random logs with every command of `KeyValueStore`, for a store with tiny limits.

With these limits, a short log reaches the rules for a long history, a full store and mass expiry.
"""

from collections.abc import Callable, Iterator
from random import Random
from typing import Any

from consensual.machines.kv import history, machine, quota, store, transactions
from consensual.raft.errors import ConsensualError
from tests.support.driven import DrivenMachine

KEYS = 'a', 'a\0', 'ab', 'b', 'c', 'cc', 'd', '\xff'
FIELDS = 'create_revision', 'mod_revision', 'version', 'lease', 'value'
BOUNDS = 'min_mod_revision', 'max_mod_revision', 'min_create_revision', 'max_create_revision'
NEW_CLUSTER = 1_000_000
"""A multiple of this is the first term after a disaster recovery."""


def shrink_limits(set_attribute: Callable[[Any, str, int], None], random: Random) -> None:
    """Replace the limits on which the outcomes of commands depend by small ones."""
    limits = {
        (history, 'HISTORY_LENGTH'): random.choice([4, 12]),
        (history, 'HISTORY_SIZE'): random.randrange(60, 200),
        (history, 'SIZE_WITH_QUOTA'): random.randrange(200, 300),
        (history, 'LONGEST'): random.choice([14, 30]),
        (history, 'TRIMMED'): 3,
        (history, 'TRIMMED_SIZE'): 40,
        (history, 'STEP'): random.choice([3, 20]),
        (store, 'EXPIRY_LIMIT'): 2,
        (quota, 'LEAST_HEADROOM'): 300,
        (machine, 'OLD_RESULT_LIMIT'): 40,
        (machine, 'RESULT_LIMIT'): random.randrange(40, 70),
        (transactions, 'WORK_ALLOWANCE'): random.choice([-300, 0, 300]),
    }
    for (module, name), value in limits.items():
        set_attribute(module, name, value)


def draw_keys(random: Random) -> dict[str, Any]:
    """Return one key, or a range, which may be empty or have no end."""
    return {'key': random.choice(KEYS), 'end': random.choice(['', '', '\0', random.choice(KEYS)])}


def draw_range(random: Random, revision: int) -> dict[str, Any]:
    """Return the operation `range` with some of its options, for a store at that revision."""
    options = {
        'limit': random.randrange(3),
        'revision': max(0, revision + 1 - random.randrange(6)),
        'sort_by': random.choice(FIELDS),
        'is_descending': True,
        'has_values': False,
        'is_count': random.random() < 0.5,
        **{name: max(0, revision - random.randrange(6)) for name in random.sample(BOUNDS, 2)},
    }
    chosen = {name: value for name, value in options.items() if random.random() < 0.3}
    return {'op': 'range', **draw_keys(random), **chosen}


def draw_transaction(random: Random, revision: int, depth: int = 1) -> dict[str, Any]:
    """Return a transaction, with others nested in it up to that depth."""

    def draw_value() -> str:
        return random.choice('xy') * random.choice([0, 1, 1, 7, 30])

    def draw_comparison() -> dict[str, Any]:
        field = random.choice(FIELDS)
        operand = draw_value() if field == 'value' else random.choice([0, 1, revision])
        relation = random.choice(['=', '!=', '<', '>'])
        return {**draw_keys(random), 'field': field, 'relation': relation, 'operand': operand}

    def draw_operation() -> dict[str, Any]:
        kind = random.choices(['put', 'range', 'delete', 'transaction'], [6, 5, 1, depth])[0]
        if kind == 'transaction':
            return {'op': kind, **draw_transaction(random, revision, depth - 1)}
        if kind == 'range':
            return draw_range(random, revision)
        operation = {'op': kind, 'has_previous': random.random() < 0.3}
        if kind == 'delete':
            return operation | draw_keys(random)
        value = None if random.random() < 0.1 else draw_value()
        lease = random.choices([0, None, 1, 2], [12, 1, 1, 1])[0]
        return operation | {'key': random.choice(KEYS), 'value': value, 'lease': lease}

    return {
        'compare': [draw_comparison() for _ in range(random.choice([0, 0, 1, 2]))],
        'success': [draw_operation() for _ in range(random.randrange(6))],
        'failure': [draw_operation() for _ in range(random.randrange(2))],
    }


def draw_command(random: Random, driven: DrivenMachine, protocol: int) -> tuple[str, Any]:
    """Return an action that the protocol version has, and its parameters."""
    revision = driven.leases()['revision']
    key, lease, ttl = random.choice(KEYS), random.randint(1, 3), random.choice([1, 4, 20])
    write = {'key': key, 'value': 'v' * random.randrange(9), 'ttl': random.choice([None, ttl])}
    commands: list[tuple[int, str, Any]] = [
        (12, 'put', write),
        (2, 'delete', {'key': key}),
        (3, 'cas', {**write, 'expected': None}),
    ]
    if driven.index > 3:  # the earliest builds had only those three
        commands += [
            (30, 'transaction', None),
            (8, 'grant', {'id': lease, 'ttl': ttl}),
            (2, 'keep_alive', {'id': lease}),
            (2, 'revoke', {'id': lease}),
            (2, 'compact', {'revision': random.choice([0, max(0, revision + 2 - ttl)])}),
            (2, 'expire', None),
        ]
    if protocol >= 3:
        size = driven.quota()['size']
        limit = size + random.choice([-1, 0, 300, size, 2000, 5000])
        retention = random.choice([{}, {'revisions': 2}, {'revisions': 20}, {'seconds': ttl}])
        alarm = {'member': 1, 'alarm': random.choice(['NOSPACE', 'CORRUPT'])}
        commands += [
            (2 * (driven.index > 200), '@quota', {'limit': max(0, limit), 'is_automatic': ttl > 1}),
            (2, '@retention', retention),
            (3, '@alarm', {**alarm, 'is_active': random.random() < 0.1}),
        ]
        commands += [
            (20, '@alarm', {**active, 'member': 1, 'is_active': False})
            for active in driven.alarms()['alarms']
        ]
    _, action, parameters = random.choices(commands, [command[0] for command in commands])[0]
    return action, draw_transaction(random, revision) if action == 'transaction' else parameters


def draw_log(
    random: Random, driven: DrivenMachine, protocol: int, length: int
) -> Iterator[tuple[str, Any]]:
    """Yield commands, and set the context of each in `driven`. Apply one before taking the next.

    The cluster is upgraded step by step to `protocol`. It has outages and disaster recoveries.
    """
    active = random.randint(1, protocol)
    for _ in range(length):
        if active < protocol and random.random() < 0.1:
            active += 1
        driven.protocol = active
        pause = random.choices([0.0, 0.5, 1.0, 4.0], [10, 2, 2, 1])[0]
        driven.wait(pause)
        if active >= 3 and random.random() < 0.1:
            driven.downtime += pause
        if random.random() < 0.003:
            driven.term += NEW_CLUSTER
        yield draw_command(random, driven, active)


def outcome_of(driven: DrivenMachine, action: str, parameters: Any) -> Any:
    """Apply a command. Return its result, or the name of its error."""
    try:
        return driven.apply(action, parameters)
    except ConsensualError as error:
        return type(error).__name__

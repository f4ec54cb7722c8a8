"""Histories for the tests of the linearizability checker, and a brute-force check to compare with.

`simulate` draws the history of a correct implementation from a seed.
"""

from collections.abc import Sequence
from heapq import heappop, heappush
from itertools import combinations, permutations
from math import inf
from random import Random
from typing import Any

from consensual.testing import (
    Counter,
    KeyValue,
    Lock,
    Model,
    NotDone,
    Operation,
    Outcome,
    Queue,
    Register,
    Returned,
    Unknown,
)

LOST = Unknown('no reply')

MODELS: list[Model[Any]] = [Register(), KeyValue(), Counter(), Queue(), Lock()]


def done(
    client: str, called: float, returned: float, request: tuple[Any, ...], output: Any = None
) -> Operation:
    """Return an operation whose client got a reply."""
    return Operation(client, request, Returned(output), called, returned)


def lost(client: str, called: float, request: tuple[Any, ...]) -> Operation:
    """Return an operation whose client got no reply, so that its outcome is unknown."""
    return Operation(client, request, LOST, called)


def draw_request(model: Model[Any], random: Random, client: int, keys: int) -> tuple[Any, ...]:
    """Draw a request that the model defines."""
    value, key = random.randrange(4), f'key{random.randrange(keys)}'
    match model:
        case Register():
            return random.choice([('read',), ('write', value)])
        case KeyValue():
            cas = 'cas', key, random.randrange(4), value  # compare and set
            put = 'put', key, value
            return random.choice([('get', key), ('get', key), put, cas, ('delete', key)])
        case Counter():
            return random.choice([('get',), ('add', value)])
        case Queue():
            return random.choice([('enqueue', value), ('dequeue',)])
        case _:
            return random.choice(['acquire', 'release']), key, client


def simulate(
    model: Model[Any],
    random: Random,
    *,
    count: int,
    clients: int = 4,
    keys: int = 1,
    loss: float = 0.0,
) -> list[Operation]:
    """Draw a linearizable history: each operation takes effect at one time between call and return.

    loss: the probability that a client gets no reply. Half of these operations have no effect. With
        a tenth of this probability, an operation is refused and has no effect.
    """
    states: dict[Any, Any] = {}
    operations: list[Operation] = []
    events: list[tuple[float, int, str, Any]] = []
    for client in range(clients):
        heappush(events, (random.random(), client, 'call', None))
    begun = 0
    while events:
        now, client, kind, details = heappop(events)
        if kind == 'call':
            if begun < count:
                begun += 1
                request = draw_request(model, random, client, keys)
                heappush(events, (now + random.random(), client, 'effect', (now, request)))
        elif kind == 'effect':
            called, request = details
            outcome = take_effect(model, states, random, request, loss)
            ending = called, request, outcome
            heappush(events, (now + random.random(), client, 'return', ending))
        else:
            called, request, outcome = details
            operations.append(Operation(client, request, outcome, called, now))
            heappush(events, (now + random.random() / 4, client, 'call', None))
    return operations


def take_effect(
    model: Model[Any],
    states: dict[Any, Any],
    random: Random,
    request: tuple[Any, ...],
    loss: float,
) -> Outcome:
    """Apply a request, unless it is refused or lost. Return the outcome for the client."""
    if random.random() < loss / 10:
        return NotDone('refused')
    is_lost = random.random() < loss
    if is_lost and random.random() < 0.5:
        return LOST
    key = model.partition(request)
    states[key], output = model.step(states.get(key, model.init()), request)
    return LOST if is_lost else Returned(output)


def is_linearizable_by_brute_force(operations: Sequence[Operation], model: Model[Any]) -> bool:
    """Try every order of the operations, with and without each operation of unknown outcome."""
    operations = [each for each in operations if not isinstance(each.outcome, NotDone)]
    returned = [each for each in operations if each.returned < inf]
    unknown = [each for each in operations if each.returned == inf]
    return any(
        is_valid_order(order, model)
        for size in range(len(unknown) + 1)
        for chosen in combinations(unknown, size)
        for order in permutations([*returned, *chosen])
    )


def is_valid_order(order: Sequence[Operation], model: Model[Any]) -> bool:
    """Return whether an order respects real time, and the model gives the recorded outputs.

    This looks at all keys together. The checker searches each partition on its own.
    """
    states: dict[Any, Any] = {}
    latest_call = -inf
    for operation in order:
        latest_call = max(latest_call, operation.called)
        if operation.returned < latest_call:
            return False
        key = model.partition(operation.request)
        states[key], expected = model.step(states.get(key, model.init()), operation.request)
        has_returned = operation.returned < inf
        if has_returned and not model.allows(operation.request, expected, operation.output):
            return False
    return True

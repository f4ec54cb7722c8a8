"""`check` accepts linearizable histories, and shows what cannot be explained in others.

`done(client, called, returned, request, output)` is an operation with a reply, `lost` one without.
"""

import re
from copy import copy
from typing import Any

import pytest

from consensual.testing import (
    Counter,
    KeyValue,
    Linearizable,
    Lock,
    Model,
    NotDone,
    Operation,
    Queue,
    Raised,
    Register,
    Returned,
    Undecided,
    Violation,
    check,
)
from tests.unit.testing.histories import done, lost

LINEARIZABLE = {
    'there are no operations': (Register(), []),
    'a read during a write sees it or not': (
        Register(0),
        [
            done('a', 0, 9, ('write', 1)),
            done('b', 1, 2, ('read',), 0),
            done('b', 3, 4, ('read',), 1),
        ],
    ),
    'concurrent writes come in any order': (
        Register(),
        [
            done('a', 0, 5, ('write', 1)),
            done('b', 1, 5, ('write', 2)),
            done('c', 6, 7, ('read',), 1),
        ],
    ),
    'operations that end and begin at the same time are concurrent': (
        Register(0),
        [done('a', 0, 1, ('write', 1)), done('b', 1, 2, ('read',), 0)],
    ),
    'one of two compare-and-sets wins': (
        KeyValue(),
        [
            done('a', 0, 1, ('put', 'k', 0)),
            done('b', 2, 5, ('cas', 'k', 0, 1), True),
            done('c', 2, 5, ('cas', 'k', 0, 2), False),
            done('a', 6, 7, ('get', 'k'), 1),
            done('a', 8, 9, ('delete', 'k'), True),
            done('a', 10, 11, ('delete', 'k'), False),
            done('a', 12, 13, ('get', 'other')),
        ],
    ),
    'additions with and without totals': (
        Counter(10),
        [
            done('a', 0, 5, ('add', 2), 15),
            done('b', 0, 5, ('add', 3)),
            done('b', 6, 7, ('get',), 15),
        ],
    ),
    'concurrent items are queued in any order': (
        Queue(),
        [
            done('a', 0, 5, ('enqueue', 1)),
            done('b', 0, 5, ('enqueue', 2)),
            done('a', 6, 7, ('dequeue',), 2),
            done('b', 6, 7, ('dequeue',), 1),
            done('b', 8, 9, ('dequeue',)),
        ],
    ),
    'a lock is released and acquired by another client': (
        Lock(),
        [
            done('a', 0, 1, ('acquire', 'l', 'a'), True),
            done('b', 2, 3, ('acquire', 'l', 'b'), False),
            done('b', 2, 3, ('acquire', 'm', 'b'), True),
            done('b', 4, 9, ('acquire', 'l', 'b'), True),
            done('a', 5, 6, ('release', 'l', 'a'), True),
            done('a', 10, 11, ('release', 'l', 'a'), False),
        ],
    ),
}

VIOLATIONS = {
    'stale read': (
        Register(0),
        [
            done('a', 0, 1, ('write', 1)),
            done('b', 2, 3, ('read',), 0),
        ],
    ),
    'a later read returns an older value': (
        Register(0),
        [
            done('a', 0, 9, ('write', 1)),
            done('b', 1, 2, ('read',), 1),
            done('c', 3, 4, ('read',), 0),
        ],
    ),
    'a value was never written': (Register(0), [done('a', 0, 1, ('read',), 5)]),
    'an overwritten value is read again': (
        Register(0),
        [
            done('a', 0, 9, ('write', 0)),
            done('b', 1, 2, ('write', 1)),
            done('b', 3, 4, ('read',), 0),
            done('b', 5, 6, ('read',), 1),
        ],
    ),
    'both compare-and-sets win': (
        KeyValue(),
        [
            done('a', 0, 5, ('cas', 'k', None, 1), True),
            done('b', 0, 5, ('cas', 'k', None, 2), True),
        ],
    ),
    'a deleted value is read': (
        KeyValue(),
        [
            done('a', 0, 1, ('put', 'k', 1)),
            done('a', 2, 3, ('delete', 'k'), True),
            done('b', 4, 5, ('get', 'k'), 1),
        ],
    ),
    'lost update': (
        Counter(),
        [
            done('a', 0, 5, ('add', 1), 1),
            done('b', 0, 5, ('add', 1), 1),
        ],
    ),
    'an acknowledged addition is lost': (
        Counter(),
        [done('a', 0, 5, ('add', 1)), done('b', 6, 7, ('get',), 0)],
    ),
    'duplicate apply': (
        Counter(),
        [lost('a', 0, ('add', 1)), done('b', 6, 7, ('get',), 2)],
    ),
    'reordered queue': (
        Queue(),
        [
            done('a', 0, 1, ('enqueue', 1)),
            done('a', 2, 3, ('enqueue', 2)),
            done('b', 4, 5, ('dequeue',), 2),
        ],
    ),
    'an item is delivered twice': (
        Queue(),
        [
            done('a', 0, 1, ('enqueue', 1)),
            done('b', 2, 5, ('dequeue',), 1),
            done('c', 2, 5, ('dequeue',), 1),
        ],
    ),
    'an item is lost': (
        Queue(),
        [done('a', 0, 1, ('enqueue', 1)), done('b', 2, 5, ('dequeue',))],
    ),
    'double acquire': (
        Lock(),
        [
            done('a', 0, 1, ('acquire', 'l', 'a'), True),
            done('b', 2, 3, ('acquire', 'l', 'b'), True),
        ],
    ),
    'a lock is released by another client': (
        Lock(),
        [
            done('a', 0, 1, ('acquire', 'l', 'a'), True),
            done('b', 2, 3, ('release', 'l', 'b'), True),
        ],
    ),
}


@pytest.mark.parametrize(('model', 'operations'), LINEARIZABLE.values(), ids=LINEARIZABLE)
def test_linearizable_history_is_accepted(model: Model[Any], operations: list[Operation]) -> None:
    result = check(operations, model)
    assert isinstance(result, Linearizable), result
    assert result.is_linearizable


@pytest.mark.parametrize(('model', 'operations'), VIOLATIONS.values(), ids=VIOLATIONS)
def test_violation_is_rejected(model: Model[Any], operations: list[Operation]) -> None:
    """The text names an operation that cannot be explained, and its client."""
    result = check(operations, model)
    assert isinstance(result, Violation)
    assert not result.is_linearizable
    assert set(result.order) | set(result.stuck) <= set(operations)
    assert model.describe(result.stuck[0].request) in str(result)
    assert f'client {result.stuck[0].client}' in str(result)


def test_lost_operation_may_take_effect_or_not() -> None:
    """The operation may also take effect long after its call, but only once."""
    write = lost('a', 0, ('write', 1))
    for output in (0, 1):
        assert check([write, done('b', 50, 51, ('read',), output)], Register(0)).is_linearizable
    late = [write, done('b', 1, 2, ('read',), 0), done('b', 90, 91, ('read',), 1)]
    assert check(late, Register(0)).is_linearizable
    back = [*late, done('b', 92, 93, ('read',), 0)]
    assert not check(back, Register(0)).is_linearizable


def test_lost_operation_does_not_take_effect_before_its_call() -> None:
    operations = [done('b', 0, 1, ('read',), 1), lost('a', 2, ('write', 1))]
    assert not check(operations, Register(0)).is_linearizable


def test_several_lost_operations_may_take_effect() -> None:
    """Lost additions of 1, 2 and 4 explain each total up to 7, but not 8."""
    losses = [lost(name, 0, ('add', amount)) for name, amount in (('a', 1), ('b', 2), ('c', 4))]
    for total in range(8):
        assert check([*losses, done('d', 5, 6, ('get',), total)], Counter()).is_linearizable
    assert not check([*losses, done('d', 5, 6, ('get',), 8)], Counter()).is_linearizable


def test_lost_operation_is_tried_at_every_place_in_the_order() -> None:
    """The lost write must take effect after the read of 9, to explain the read of 7.

    The search may first try it between the operations of a and b. The state is then 9, too, but the
    lost write is used up. This failure must not stop the search from trying the right order.
    """
    operations = [
        done('z', 0, 1, ('put', 'k', 7)),
        lost('u', 2, ('put', 'k', 7)),
        done('a', 3, 5, ('put', 'k', 9)),
        done('b', 3, 6, ('cas', 'k', 7, 9), True),
        done('c', 7, 8, ('get', 'k'), 9),
        done('c', 9, 10, ('get', 'k'), 7),
    ]
    assert check(operations, KeyValue()).is_linearizable


def test_many_equal_lost_operations_are_checked_quickly() -> None:
    """Equal lost operations are interchangeable, so 2**200 choices need not be tried."""
    losses = [lost(f'c{number}', number, ('add', 1)) for number in range(200)]
    assert check([*losses, done('z', 300, 301, ('get',), 150)], Counter()).steps < 1000
    result = check([*losses, done('z', 300, 301, ('get',), 201)], Counter())
    assert isinstance(result, Violation)
    assert result.steps < 1000


def test_many_lost_writes_are_checked_quickly() -> None:
    """Only the last write that took effect can be read, so 2**60 choices need not be tried."""
    losses = [lost(f'c{number}', number, ('write', number)) for number in range(60)]
    result = check([*losses, done('z', 300, 301, ('read',), 'never written')], Register())
    assert isinstance(result, Violation)
    assert result.steps < 10_000


def test_refused_operation_has_no_effect() -> None:
    refused = Operation('a', ('write', 1), NotDone('no leader'), 0, 1)
    assert check([refused, done('b', 2, 3, ('read',), 0)], Register(0)).is_linearizable
    assert not check([refused, done('b', 2, 3, ('read',), 1)], Register(0)).is_linearizable


class Stock(Model[int]):
    """Model in which a request can raise an error: taking from an empty stock."""

    def init(self) -> int:
        return 1

    def step(self, state: int, request: Any) -> tuple[int, Any]:
        if request == ('take',):
            return (state - 1, None) if state else (state, Raised('ValueError: empty'))
        self.refuse(request)


def test_error_of_a_processor_is_checked_like_a_result() -> None:
    """The model defines when an error is correct."""
    taken = done('a', 0, 1, ('take',))
    failed = Operation('b', ('take',), Raised('ValueError: empty'), 2, 3)
    assert check([taken, failed], Stock()).is_linearizable
    result = check([failed], Stock())
    assert not result.is_linearizable
    assert 'take() -> an error: ValueError: empty' in str(result)


class WrongRegister(Register):
    """Wrong model: `is_reading` returns True for writes, which change the state in `step`."""

    def is_reading(self, request: Any, output: Any) -> bool:  # noqa: ARG002
        return True


def test_errors_in_a_model_are_reported() -> None:
    """Requests that the model does not define, and an `is_reading` that contradicts `step`."""
    with pytest.raises(ValueError, match='Stock has no operation'):
        check([done('a', 0, 1, ('steal',))], Stock())
    with pytest.raises(ValueError, match='KeyValue has no operation'):
        check([done('a', 0, 1, ('get',))], KeyValue())
    with pytest.raises(ValueError, match='Lock has no operation'):  # None would mean: free
        check([done('a', 0, 1, ('acquire', 'l', None), True)], Lock())
    with pytest.raises(ValueError, match=re.escape('is_reading()')):
        check([done('a', 0, 1, ('write', 1))], WrongRegister())


def hard_history(name: str) -> list[Operation]:
    """Return a history that takes exponentially long to check.

    It has 40 lost additions of different amounts, and a total that no sum of them gives.
    """
    losses = [lost(name, number, ('add', name, 2 << number)) for number in range(40)]
    return [*losses, done(name, 50, 51, ('get', name), 1)]


class Counters(Counter):
    """Model of several counters with names. Each counter is a partition."""

    def step(self, state: int, request: Any) -> tuple[int, Any]:
        return super().step(state, (request[0], *request[2:]))

    def partition(self, request: Any) -> Any:
        return request[1]


def test_search_that_reaches_its_limit_is_undecided() -> None:
    """The search ends at its limit of steps or seconds, without a verdict."""
    for bounds in ({'max_steps': 20_000}, {'timeout': 0.0}):
        result = check(hard_history('x'), Counters(), **bounds)  # type: ignore[arg-type]
        assert isinstance(result, Undecided)
        assert not result.is_linearizable
        assert result.partitions == ('x',)
        assert result.steps <= 20_100
        assert 'undecided' in str(result)


def test_hard_partition_does_not_hide_a_violation() -> None:
    """The search alternates between partitions, so it reaches the one with the violation."""
    stale = [done('a', 0, 1, ('add', 'y', 1)), done('a', 2, 3, ('get', 'y'), 0)]
    result = check([*hard_history('x'), *stale], Counters(), max_steps=50_000)
    assert isinstance(result, Violation)
    assert result.partition == 'y'
    assert result.operations == tuple(stale)


def test_violation_shows_the_longest_valid_order() -> None:
    """The text also has the state at the end of that order, and why no operation can come next."""
    operations = [
        done('a', 0, 1, ('put', 'k', 1)),
        done('b', 2, 5, ('put', 'k', 2)),
        done('c', 3, 4, ('get', 'k'), 2),
        lost('d', 5.5, ('put', 'k', 3)),
        done('a', 6, 7, ('get', 'k'), 1),
        done('a', 8, 9, ('get', 'k'), 2),
        done('a', 8, 9, ('get', 'other'), None),
    ]
    result = check(operations, KeyValue())
    assert isinstance(result, Violation)
    assert result.order == tuple(operations[:3])
    assert result.stuck == (operations[4],)
    assert str(result) == COUNTEREXAMPLE.strip('\n')
    assert copy(result) == result


def test_two_commands_that_took_effect_although_recorded_as_not_done_are_named() -> None:
    history = [
        done('a', 0, 1, ('add', 1), 1),
        Operation('b', ('add', 1), NotDone('timeout'), 2, 3),
        Operation('c', ('add', 3), NotDone('timeout'), 2, 3),
        done('a', 4, 5, ('get',), 5),
    ]
    text = str(check(history, Counter()))
    assert 'add(1) of client b and add(3) of client c took effect, but were recorded as' in text


def test_pytest_shows_the_whole_text_of_a_violation() -> None:
    """Of a message that is not a `str`, it would show 240 characters."""
    history = [done('a', 2 * at, 2 * at + 1, ('add', 1), at + 1) for at in range(20)]
    result = check([*history, done('a', 50, 51, ('get',), 3)], Counter())
    with pytest.raises(AssertionError) as failure:
        assert result.is_linearizable, result
    assert str(result).splitlines()[-1] in str(failure.value)


COUNTEREXAMPLE = """
Not linearizable (KeyValue, partition 'k', 6 operations).
No order of the operations explains the result that client a got at 7.000000 s: get('k') -> 1
Probable cause: a stale read: the result was correct until put('k', 2) of client b, which had \
returned before this call began. Attributes of a replicated object, and queries with \
consistency='local', show the state of one node: await a query instead.

The last steps of the valid order that gets furthest (3 operations):
  before  None
     1  client a  put('k', 1) -> None  [0.000000, 1.000000]  then 1
     2  client b  put('k', 2) -> None  [2.000000, 5.000000]  then 2
     3  client c  get('k') -> 2        [3.000000, 4.000000]  then 2

In state 2, one of these must come next:
     A  client a  get('k') -> 1  [6.000000, 7.000000]  but the model allows 2
    ?1  client d  put('k', 3) -> ?  [5.500000, ...  may have taken effect, but that would not help

Timeline (one column per event; > marks a call that has not returned):
  client a  |1--|                       |A--|
  client b          |2----------|
  client c              |3--|
  client d                          |?1--------->
"""


def test_lists_and_tuples_are_equal() -> None:
    """JSON has no tuples, so a model may use either."""
    operations = [
        Operation('a', ['write', [1, [2]]], Returned(None), 0, 1),
        Operation('a', ['read'], Returned([1, [2]]), 2, 3),
        Operation('a', ['write', {'b': [1]}], Returned(None), 4, 5),
        Operation('a', ['read'], Returned({'b': [1]}), 6, 7),
    ]
    assert check(operations, Register()).is_linearizable


def test_violation_is_explained_if_requests_are_not_hashable() -> None:
    class Tagged(Counter):
        def step(self, state: int, request: Any) -> tuple[int, Any]:
            return super().step(state, request[:2])

    operations = [done('a', 0, 1, ('add', 1, {'tag'}), 1), done('a', 2, 3, ('get',), 2)]
    result = check(operations, Tagged())
    assert isinstance(result, Violation)
    assert "add(1, {'tag'}) took effect too often (1 extra)" in result

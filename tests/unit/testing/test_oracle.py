"""The linearizability checker agrees with a brute-force search, and accepts correct histories.

`histories` has the search, and `simulate`, which draws correct histories.
"""

from dataclasses import replace
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensual.testing import KeyValue, Operation, Returned, check
from tests.unit.testing.histories import (
    LOST,
    MODELS,
    draw_request,
    is_linearizable_by_brute_force,
    simulate,
)

OUTPUTS = [None, True, False, 0, 1, 2, 3]

models = pytest.mark.parametrize('model', MODELS, ids=lambda model: type(model).__name__)


@st.composite
def histories(draw, model):
    """Draw up to five operations with any outputs, at times that are often equal."""
    random = Random(draw(st.integers(0, 2**32)))
    operations = []
    for client in range(draw(st.integers(1, 5))):
        request = draw_request(model, random, client % 2, keys=2)
        called = draw(st.integers(0, 6))
        returned = called + draw(st.integers(0, 4))
        outcome = draw(st.one_of(st.just(LOST), st.sampled_from(OUTPUTS).map(Returned)))
        operations.append(Operation(client, request, outcome, called, returned))
    return operations


@models
@given(data=st.data())
def test_checker_agrees_with_brute_force(model, data):
    """The checker finds a valid order if and only if one of all orders is valid."""
    operations = data.draw(histories(model))
    assert check(operations, model).is_linearizable is is_linearizable_by_brute_force(
        operations, model
    )


def replace_outputs(operations, random, share):
    """Replace this share of the outputs by random ones."""
    return [
        replace(operation, outcome=Returned(random.choice(OUTPUTS)))
        if isinstance(operation.outcome, Returned) and random.random() < share
        else operation
        for operation in operations
    ]


@models
@pytest.mark.parametrize('share', [0.0, 0.2, 0.5])
@pytest.mark.parametrize('seeds', [range(10), pytest.param(range(10, 120), marks=pytest.mark.more)])
def test_checker_agrees_with_brute_force_on_nearly_correct_histories(model, share, seeds):
    """In these histories, the search goes deeper than in random ones."""
    verdicts = set()
    for seed in seeds:
        random = Random(seed)
        correct = simulate(model, random, count=6, clients=3, keys=2, loss=0.3)
        operations = replace_outputs(correct, random, share)
        verdict = check(operations, model).is_linearizable
        assert verdict is is_linearizable_by_brute_force(operations, model), operations
        verdicts.add(verdict)
    assert verdicts == ({True} if share == 0 else {True, False})


@models
@pytest.mark.parametrize('loss', [0.0, 0.1])
@pytest.mark.parametrize('seeds', [range(2), pytest.param(range(2, 20), marks=pytest.mark.more)])
def test_history_of_a_correct_implementation_is_accepted(model, loss, seeds):
    """Each operation takes effect at one time between its call and its return, see `simulate`."""
    for seed in seeds:
        operations = simulate(model, Random(seed), count=60, keys=3, loss=loss)
        result = check(operations, model)
        assert result.is_linearizable, result


@models
def test_order_in_which_operations_are_passed_does_not_matter(model):
    """For example, operations may come from several files."""
    for seed in range(20):
        random = Random(seed)
        operations = replace_outputs(simulate(model, random, count=8), random, 0.1)
        shuffled = random.sample(operations, len(operations))
        assert check(operations, model) == check(operations, model)
        assert check(shuffled, model).is_linearizable is check(operations, model).is_linearizable


@models
@pytest.mark.parametrize('seeds', [range(2), pytest.param(range(2, 10), marks=pytest.mark.more)])
def test_impossible_output_is_always_rejected(model, seeds):
    """The history is correct but for one output, which no state can give."""
    for seed in seeds:
        random = Random(seed)
        operations = simulate(model, random, count=40, keys=2)
        place = random.randrange(len(operations))
        operations[place] = replace(operations[place], outcome=Returned('nonsense'))
        result = check(operations, model)
        assert not result.is_linearizable
        assert operations[place] not in result.order
        assert 'nonsense' in str(result)


@pytest.mark.more
@pytest.mark.parametrize('keys', [10, 100])
@pytest.mark.parametrize('loss', [0.0, 0.02])
def test_10000_operations_are_checked_in_few_steps(keys, loss):
    """Keys are searched separately, so each operation takes only a few steps."""
    operations = simulate(KeyValue(), Random(1), count=10_000, clients=10, keys=keys, loss=loss)
    result = check(operations, KeyValue())
    assert result.is_linearizable, result
    assert result.steps < 20 * len(operations)


@pytest.mark.more
def test_violation_among_10000_operations_is_found():
    """One read near the end returned a wrong value. The result names its key."""
    operations = simulate(KeyValue(), Random(2), count=10_000, clients=10, keys=50)
    place = next(
        place
        for place, operation in reversed(list(enumerate(operations)))
        if operation.request[0] == 'get'
    )
    operations[place] = replace(operations[place], outcome=Returned(99))
    result = check(operations, KeyValue())
    assert not result.is_linearizable
    assert result.partition == operations[place].request[1]
    assert operations[place] in result.stuck

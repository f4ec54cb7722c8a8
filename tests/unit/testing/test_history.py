"""`History` records the times and outcomes of calls, and can be saved to a file."""

import asyncio
from itertools import count, repeat
from math import inf

import pytest

from consensual.raft import errors
from consensual.testing import (
    History,
    NotDone,
    Operation,
    Raised,
    Register,
    Returned,
    Unknown,
    check,
    outcome_of,
)
from tests.support.ids import readable

async_test = pytest.mark.asyncio


async def succeed(result):
    """Return a result, as a successful call does."""
    return result


async def fail(error):
    """Raise an error, as a failed call does."""
    raise error


@async_test
async def test_call_is_recorded_with_its_times_and_result():
    """The caller receives the result."""
    history = History(clock=count(1).__next__)
    assert await history.record('a', ('get',), succeed(5)) == 5
    assert list(history) == [Operation('a', ('get',), Returned(5), 1, 2)]


@async_test
async def test_result_can_be_converted_for_the_model():
    """A result may contain more than the model describes."""
    history = History()
    result = await history.record(
        'a', ('get',), succeed({'total': 5}), output=lambda found: found['total']
    )
    assert result == {'total': 5}
    assert next(iter(history)).outcome == Returned(5)


@pytest.mark.parametrize(
    ('error', 'outcome'),
    [
        (errors.OutcomeUnknown('no reply'), Unknown('no reply')),
        (errors.ProcessorFailed('add raised'), Raised('add raised')),
        (errors.NoLeader('no leader'), NotDone('no leader')),
        (errors.InvalidParameters('not JSON'), NotDone('not JSON')),
        (TimeoutError(), Unknown('TimeoutError')),
        (asyncio.CancelledError(), Unknown('CancelledError')),
        (RuntimeError('bug'), Unknown('bug')),
    ],
    ids=lambda value: type(value).__name__,
)
@async_test
async def test_type_of_the_error_determines_the_outcome(error, outcome):
    """Some errors of this library guarantee that nothing was done. The caller gets every error."""
    assert outcome_of(error) == outcome
    history = History()
    with pytest.raises(type(error)):
        await history.record('a', ('add', 1), fail(error))
    assert next(iter(history)).outcome == outcome


@async_test
async def test_outcomes_of_other_errors_can_be_defined():
    """A test that uses another client library can decide what the errors of that library mean."""
    history = History(outcome_of=lambda error: NotDone(f'refused: {error}'))
    with pytest.raises(ConnectionRefusedError):
        await history.record('a', ('add', 1), fail(ConnectionRefusedError('port')))
    assert next(iter(history)).outcome == NotDone('refused: port')


@async_test
async def test_task_is_refused():
    """A task may have started earlier, so its effect could come before the recorded call."""
    task = asyncio.ensure_future(succeed(1))
    with pytest.raises(TypeError, match='needs a coroutine, not a task'):
        await History().record('a', ('get',), task)
    await task


def test_operation_that_has_not_ended_has_an_unknown_outcome():
    """The operation may still take effect."""
    history = History(clock=count(1).__next__)
    history.begin('a', ['write', [1, {'b': [2]}]])
    (operation,) = history
    assert isinstance(operation.outcome, Unknown)
    assert operation.returned == inf


def test_request_becomes_hashable():
    """The checker compares requests and puts them into sets."""
    history = History(clock=count(1).__next__)
    history.begin('a', ['write', [1, {'b': [2]}]])
    (operation,) = history
    assert operation.request == ('write', (1, {'b': (2,)}))
    assert hash(operation.request)


def test_order_is_kept_if_the_clock_does_not_advance():
    """In virtual time, several calls may begin and end at one time. Their order still counts.

    So `History` makes the recorded times differ by very little.
    """
    history = History(clock=repeat(7.0).__next__)
    for request, output in ((('write', 1), None), (('read',), None)):
        history.end(history.begin('a', request), Returned(output))
    times = [time for each in history for time in (each.called, each.returned)]
    assert times == sorted(set(times))
    assert times == pytest.approx([7.0] * 4)
    assert not check(history, Register()).is_linearizable


def test_operation_cannot_end_twice():
    """A second outcome is an error in the test."""
    history = History()
    number = history.begin('a', ('get',))
    history.end(number, Returned(0))
    with pytest.raises(ValueError, match='already ended'):
        history.end(number, Returned(1))
    with pytest.raises(ValueError, match='never started'):
        history.end(9, Returned(1))


def test_operation_cannot_return_before_its_call():
    """Such an operation was measured with two clocks, whose times cannot be compared."""
    with pytest.raises(ValueError, match='one clock'):
        Operation('a', ('get',), Returned(0), 2, 1)


def make_history():
    history = History(clock=count().__next__)
    outcomes = [Returned([1, {'a': None}]), Raised('ValueError'), NotDone('no'), Unknown('hm')]
    for client, outcome in enumerate(outcomes):
        history.end(history.begin(client, ('add', 'ünïcödé', [1.5])), outcome)
    history.begin('last', ('get',))
    return history


def test_loaded_history_equals_the_saved_one(tmp_path):
    """The file has one line for each operation."""
    history, path = make_history(), tmp_path / 'history.jsonl'
    history.save(path)
    loaded = History.load(path)
    assert list(loaded) == list(history)
    assert len(path.read_text().splitlines()) == len(history) == 5
    loaded.save(tmp_path / 'again')
    assert (tmp_path / 'again').read_text() == path.read_text()


@pytest.mark.parametrize('output', [{1: 2}, {1, 2}, float('nan'), object()], ids=readable)
def test_values_that_json_cannot_preserve_are_not_saved(output, tmp_path):
    """The checker could reach another verdict on the loaded history."""
    history = History()
    history.end(history.begin('a', ('get',)), Returned(output))
    with pytest.raises(ValueError, match='JSON types'):
        history.save(tmp_path / 'history')
    assert not (tmp_path / 'history').exists()


@pytest.mark.parametrize('line', ['{', '[]', '{"client": 1}', '{"outcome": "lost"}'])
def test_error_names_the_invalid_line(line, tmp_path):
    path = tmp_path / 'history'
    make_history().save(path)
    path.write_text(path.read_text() + line + '\n')
    with pytest.raises(ValueError, match='line 6: invalid operation'):
        History.load(path)

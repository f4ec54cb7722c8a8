"""Nodes of all releases must set and run the same timers, or stop."""

import asyncio
import json

import pytest

from consensual.raft import CommandHandler, Context
from consensual.raft.commands.built_in import END_LEASE, MAX_SECONDS, RUN_DUE
from consensual.raft.core.versions import RELEASE, Program
from consensual.raft.errors import (
    InvalidParameters,
    InvariantViolated,
    NotInUse,
    Overloaded,
    TooLarge,
    UnknownAction,
)
from consensual.raft.schedule import state
from consensual.raft.schedule.manual import ManualScheduler
from consensual.raft.schedule.scheduler import CLEANUP_KEY, MAX_KEY_SIZE, Scheduler
from consensual.raft.schema.compatibility import describe_names

SCHEMA = describe_names(['own', 'of the other nodes'])
LARGE = 'x' * (1 << 20)
METHOD = object()
"""Stands for the method whose command is 'own'."""


def scheduler_of(protocol=RELEASE, downgrade=lambda _, text: text, **options):
    """Return a scheduler with the commands 'own' and 'built in', and a list for their outcomes."""
    outcomes = []
    handlers = dict.fromkeys(['own', 'built in'], CommandHandler(lambda value: value, **options))
    scheduler = Scheduler(
        handlers,
        SCHEMA,
        lambda: Program(protocol, SCHEMA) if protocol else None,
        lambda _, arguments, __: ('own', json.dumps(*arguments)),
        lambda _, outcome: outcomes.append(outcome.value),
        downgrade,
    )
    return scheduler, outcomes


def apply(scheduler, action, text='null'):
    handler = scheduler.commands[action]
    handler(handler.decode(text), context=Context(1, 1, 10.0))


def run_timer(action, value='', *, key=None, **options):
    """Set a timer, and return the parameters that its handler gets."""
    scheduler, outcomes = scheduler_of(**options)
    scheduler.call_later(0, 1, action, [value], {}, key)
    apply(scheduler, RUN_DUE)
    [parameters] = outcomes
    return parameters


def raising(error):
    def fail(*_):
        raise error('as scripted')

    return fail


@pytest.mark.parametrize(
    ('action', 'protocol', 'has_hook', 'steps'),
    [
        (METHOD, 7, True, ' completed narrowed'),
        (METHOD, 8, True, ' downgraded'),
        (METHOD, 9, True, ' downgraded'),
        (METHOD, 9, False, ' completed narrowed'),
        ('own', 7, True, ' completed narrowed'),
        ('own', 8, True, ' completed downgraded'),
        ('own', 9, False, ' completed narrowed'),
        ('built in', 9, True, ' completed narrowed'),
    ],
)
def test_active_protocol_decides_how_parameters_are_stored(action, protocol, has_hook, steps):
    def mark(text, step):
        return json.dumps(f'{json.loads(text)} {step}')

    hooks = {
        'complete': lambda text: mark(text, 'completed'),
        'narrow': lambda text, _: mark(text, 'narrowed'),
        'downgrade': (lambda _, text: mark(text, 'downgraded')) if has_hook else None,
    }
    assert run_timer(action, protocol=protocol, **hooks) == steps


@pytest.mark.parametrize(
    ('action', 'options', 'error'),
    [
        (METHOD, {'protocol': 7, 'value': LARGE}, TooLarge),
        (METHOD, {'value': LARGE}, TooLarge),
        (METHOD, {'protocol': 8, 'validate': raising(ValueError)}, InvalidParameters),
        (METHOD, {'decode': raising(KeyError)}, InvalidParameters),
        (METHOD, {'downgrade': raising(NotInUse)}, NotInUse),
        (METHOD, {'downgrade': raising(ValueError)}, InvalidParameters),
        ('built in', {'protocol': 8, 'release': 9}, UnknownAction),
        ('own', {'protocol': None}, NotInUse),
        ('of the other nodes', {}, InvariantViolated),
    ],
)
def test_timer_that_cannot_be_the_same_on_all_nodes_is_not_set(action, options, error):
    with pytest.raises(error):
        run_timer(action, **options)


@pytest.mark.parametrize(
    ('action', 'options'),
    [
        (METHOD, {'protocol': 9, 'validate': raising(ValueError)}),
        (METHOD, {'decode': int, 'downgrade': lambda *_: '"not decodable"'}),
        ('built in', {'protocol': 3, 'release': 3}),
        ('own', {'key': 'k' * MAX_KEY_SIZE}),
    ],
)
def test_timer_that_other_nodes_accept_is_accepted(action, options):
    assert run_timer(action, 1, **options) == 1


@pytest.mark.parametrize(('seconds', 'delay'), [(-5, 0), (MAX_SECONDS, MAX_SECONDS)])
def test_timer_is_neither_set_in_the_past_nor_run_early(seconds, delay):
    scheduler, outcomes = scheduler_of()
    scheduler.call_later(20, seconds, 'own', [], {}, None)
    apply(scheduler, RUN_DUE)
    assert (scheduler.schedule.next_time, outcomes) == (20 + delay, [])


def test_cancelling_with_an_invalid_key_is_refused():
    scheduler, _ = scheduler_of()
    with pytest.raises(InvalidParameters):
        scheduler.cancel(1)


def test_cleanup_is_exempt_from_the_limit_on_timers_from_protocol_5(monkeypatch):
    monkeypatch.setattr(state, 'MAX_TIMERS', 0)
    assert run_timer('own', 1, key=CLEANUP_KEY, protocol=5) == 1
    with pytest.raises(Overloaded):
        run_timer('own', 1, key=CLEANUP_KEY, protocol=4)


def test_timer_that_this_node_cannot_decode_stops_it():
    scheduler, _ = scheduler_of(decode=int)
    scheduler.schedule.set_timer(1, None, 'own', '"from a snapshot"')
    with pytest.raises(InvariantViolated):
        apply(scheduler, RUN_DUE)


@pytest.mark.parametrize(
    ('protocol', 'group', 'calls'), [(9, 'ours', 1), (8, 'ours', 0), (9, 'of another cluster', 0)]
)
def test_built_in_handler_runs_if_it_is_active_and_the_right_lease_ends(protocol, group, calls):
    scheduler, outcomes = scheduler_of(protocol, at_lease_end=True, release=9)
    scheduler.schedule.open_lease(1, 'ours', 60, 0)
    apply(scheduler, END_LEASE, json.dumps({'group': group, 'lease': 1}))
    assert (outcomes, scheduler.schedule.has_lease(1)) == ([{'lease': 1}] * calls, group != 'ours')


@pytest.mark.parametrize('lease', [True, 1.0, '1'])
def test_lease_of_another_type_is_refused(lease):
    scheduler, _ = scheduler_of()
    scheduler.schedule.open_lease(1, 'ours', 60, 0)
    with pytest.raises(InvalidParameters):
        scheduler.check_lease(lease)


def end_lease(error, *, is_async):
    """Let the first of two handlers raise. Return the failures, and the calls of the second."""

    async def fail_later(_):
        await asyncio.sleep(0)
        raise error('as scripted')

    calls = []
    functions = {'first': fail_later if is_async else raising(error), 'second': calls.append}
    scheduler = ManualScheduler(
        {name: CommandHandler(each, at_lease_end=True) for name, each in functions.items()}
    )
    scheduler.end_lease(scheduler.open_lease())
    return len(scheduler.failures), len(calls)


@pytest.mark.parametrize('is_async', [False, True])
@pytest.mark.parametrize('error', [ValueError, SystemExit])
def test_exception_of_a_handler_is_its_outcome_and_the_next_handler_runs(error, is_async):
    assert end_lease(error, is_async=is_async) == (1, 1)


@pytest.mark.parametrize(
    ('error', 'is_async'),
    [(KeyboardInterrupt, False), (KeyboardInterrupt, True), (InvariantViolated, False)],
)
def test_interruption_of_a_handler_is_no_outcome(error, is_async):
    with pytest.raises(error):
        end_lease(error, is_async=is_async)

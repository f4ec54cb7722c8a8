"""After a cancellation or a failure of the user's code, a node works or has failed loudly."""

import asyncio
import logging
from functools import partial

import pytest

from consensual.raft.errors import InvariantViolated
from tests.unit.host.sweep import scenarios
from tests.unit.host.sweep.world import (
    Injected,
    World,
    fail_in_group,
    leak_cancellation,
    raise_error,
    survive_failed_group,
)

ASYNC = raise_error, leak_cancellation, fail_in_group, survive_failed_group
PLAIN = Injected, asyncio.CancelledError

PARTS = [
    # The part, its scenario, the calls that fail, the ways to fail, and whether a node may stop.
    ('storage.load', scenarios.write_alone, (1, 2), ASYNC, True),
    ('storage.write', scenarios.write_alone, range(1, 9), ASYNC, True),
    ('storage.write', scenarios.write_and_restart, (30,), ASYNC, True),
    ('storage.close', scenarios.write_alone, (1,), ASYNC, False),
    ('sender', scenarios.write_and_restart, (1, 50), ASYNC, False),
    ('processor', scenarios.write_alone, (1, 2), ASYNC, False),
    ('observer', scenarios.write_alone, range(1, 13), PLAIN, True),
    ('peers', scenarios.discover_peers, (1, 2), ASYNC, False),
    ('load_backup', scenarios.restore_backup, (1,), ASYNC, True),
    ('queue job', scenarios.work_on_queue, (1, 2), ASYNC, False),
    ('exclusive job', scenarios.run_exclusively, (1, 2), ASYNC, False),
    ('cron job', scenarios.run_cron, (1, 2), ASYNC, False),
    ('cron load', scenarios.run_cron, (1, 2), ASYNC, False),
]
CANCELLATIONS = [
    scenarios.cancel_entry,
    scenarios.cancel_shared_entry,
    scenarios.cancel_solo,
    scenarios.cancel_attach,
    scenarios.cancel_stop,
]
MAX_TURNS = 500


@pytest.fixture(params=['lazy', 'eager'] if hasattr(asyncio, 'eager_task_factory') else ['lazy'])
def make_world(request):
    return partial(World, is_eager=request.param == 'eager')


@pytest.mark.parametrize('scenario', CANCELLATIONS)
def test_call_can_be_cancelled_at_every_turn(make_world, scenario):
    for turn in range(MAX_TURNS):
        world = make_world()
        was_cancelled = world.run(scenario, turn)
        assert world.failures == []
        if not was_cancelled:
            break
    assert 2 < turn < MAX_TURNS - 1


@pytest.mark.parametrize(
    ('part', 'scenario', 'call', 'way', 'may_stop'),
    [
        (part, scenario, call, way, may_stop)
        for part, scenario, calls, ways, may_stop in PARTS
        for call in calls
        for way in ways
    ],
)
def test_failing_part_ends_no_work_in_silence(make_world, *, part, scenario, call, way, may_stop):
    world = make_world({(part, call): way})
    world.run(scenario)
    assert len(world.failures) <= (may_stop and way is not survive_failed_group)
    # Only an observer runs inside a turn, where the node cannot tell its error from a bug.
    for text in world.failures:
        assert text.startswith(InvariantViolated.__name__) is (part == 'observer'), text


@pytest.mark.parametrize(
    ('part', 'scenario', 'calls'),
    [
        ('processor', scenarios.replay, (3, 4)),
        ('peers', scenarios.discover_peers, (1, 4)),
        ('cron load', scenarios.run_cron, (2, 3)),
    ],
)
def test_failed_group_does_not_turn_a_later_error_into_a_shutdown(
    make_world, part, scenario, calls
):
    world = make_world({(part, calls[0]): fail_in_group, (part, calls[1]): leak_cancellation})
    world.run(scenario)
    assert world.failures == []


@pytest.mark.usefixtures('broken_logging')
@pytest.mark.parametrize('row', PARTS, ids=lambda row: row[0])
def test_work_continues_if_every_log_call_raises(make_world, row, caplog, capsys, monkeypatch):
    def refuse(_):
        raise Injected

    part, scenario, calls, ways, may_stop = row
    caplog.set_level(logging.DEBUG, 'consensual')
    monkeypatch.setattr(caplog.handler, 'filters', [refuse])
    world = make_world({(part, calls[0]): ways[0]})
    world.run(scenario)
    assert len(world.failures) <= may_stop
    assert 'could not log' in capsys.readouterr().err

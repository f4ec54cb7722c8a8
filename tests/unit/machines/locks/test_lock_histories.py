"""Rules that `Lock` keeps in random histories of callers with and without leases."""

import json
from collections.abc import Iterator
from hashlib import sha256
from math import inf
from random import Random
from typing import Any

import pytest

from consensual.machines import Lock
from consensual.raft import RELEASE
from consensual.raft.core.versions import Program, changes_of
from consensual.raft.errors import ConsensualError
from consensual.raft.schedule.manual import ManualScheduler
from tests.support.marks import seeds

NAMES = 'xy'
STEPS = 250

Step = tuple[str, dict[str, Any]]

with_seeds = pytest.mark.parametrize('seed', seeds(quick=2, more=8, total=40))


class Replica:
    """A `Lock` with its timers and leases."""

    def __init__(self) -> None:
        self.machine = Lock()
        self.scheduler = ManualScheduler(self.machine.processors)

    def apply(self, action: str, parameters: dict[str, Any]) -> Any:
        """Take a step of a history, and return its result or the class of its error."""
        scheduler = self.scheduler
        if action == 'wait':
            return scheduler.advance(scheduler.time + parameters['seconds'])
        if action == 'open_lease':
            return scheduler.open_lease()
        if action == 'end_lease':
            return scheduler.end_lease(parameters['lease'])
        with scheduler.command() as context:
            try:
                return self.machine.processors[action](parameters, context=context)
            except ConsensualError as error:
                return type(error)

    def query(self, query: str, **parameters: Any) -> Any:
        return self.machine.queries[query](parameters)

    def holders(self) -> dict[str, Any]:
        return {name: self.query('holder', name=name) for name in NAMES}

    def restore(self, original: 'Replica') -> None:
        """Replace the state with a snapshot of another replica, which is sent as JSON."""
        text = json.dumps(original.machine.snapshot())
        snapshot = json.loads(text)
        self.machine.restore(snapshot)
        assert snapshot == json.loads(text)  # its owner may restore or store it again
        self.scheduler.restore(original.scheduler.snapshot())
        self.scheduler.index = original.scheduler.index
        self.scheduler.time = original.scheduler.time


def run_history(replica: Replica, seed: int) -> Iterator[tuple[Step, Any]]:
    """Apply random steps, and yield each with its result.

    All times are whole seconds, so that commands often arrive exactly at a deadline.
    """
    random, leases = Random(seed), list[int]()
    for _ in range(STEPS):
        name, owner = random.choice([*NAMES, 'x']), random.choice('abc')
        ttl = random.choice([1, 4, 20])
        holder = replica.query('holder', name=name) or {'token': 1}
        token = random.choice([holder['token'], holder['token'], 1])
        lease = random.choice(leases or [1])
        steps: list[Step] = [
            *2 * [('wait', {'seconds': random.choice([1, 2, 5])})],
            *2 * [('join_queue', {'name': name, 'owner': owner, 'ttl': ttl})],
            ('acquire', {'name': name, 'owner': owner, 'ttl': ttl}),
            ('leave_queue', {'name': name, 'owner': owner}),
            ('renew', {'name': name, 'token': token, 'ttl': ttl}),
            ('release', {'name': name, 'token': token}),
            ('open_lease', {}),
            ('request', {'name': name, 'lease': lease}),
            *2 * [('end_lease', {'lease': lease})],
            ('job', {'name': name, 'every': ttl, 'elapsed': random.choice([None, 0, 3])}),
        ]
        step = random.choice(steps)
        result = replica.apply(*step)
        yield step, result
        if step[0] == 'open_lease':
            leases.append(result)
            step = 'request', {'name': name, 'lease': result}
            yield step, replica.apply(*step)
        elif step[0] == 'end_lease' and lease in leases:
            leases.remove(lease)
    for lease in leases:
        step = 'end_lease', {'lease': lease}
        yield step, replica.apply(*step)
    assert replica.scheduler.failures == []


@with_seeds
def test_lock_has_one_holder_until_that_gives_it_up_or_expires_and_tokens_rise(seed: int) -> None:
    replica = Replica()
    ends: dict[int, float] = {}  # by token: when the holder's claim ends
    latest = {name: {'owner': '', 'token': 0} for name in NAMES}
    for (action, given), result in run_history(replica, seed):
        now = replica.scheduler.time
        for name, holder in replica.holders().items():
            earlier = latest[name]
            is_addressed = given.get('name') == name
            if is_addressed and given.get('token') == earlier['token']:
                is_held = ends.get(earlier['token'], 0) > now
                is_accepted = is_held and not earlier['owner'].startswith('lease')
                assert [*result.values()] == [is_accepted]
                if is_accepted:
                    ends[earlier['token']] = now + given.get('ttl', 0)
            has_left = action == 'leave_queue' and given['owner'] == earlier['owner']
            has_ended = action == 'end_lease' and f'lease {given["lease"]}' == earlier['owner']
            if (is_addressed and has_left) or has_ended:
                ends[earlier['token']] = min(now, ends[earlier['token']])

            if holder != earlier:
                assert ends.get(earlier['token'], 0) <= now
            if holder is None:
                continue
            if holder != earlier:
                assert holder['token'] > earlier['token']
                latest[name], ends[holder['token']] = holder, inf
            if is_addressed and action in ('acquire', 'join_queue') and result['acquired']:
                assert holder == {'owner': given['owner'], 'token': result['token']}
                ends[holder['token']] = now + given['ttl']
            assert ends[holder['token']] > replica.machine.time
    assert len(ends) > 10


@with_seeds
def test_leases_get_a_lock_in_order_and_as_soon_as_it_is_their_turn(seed: int) -> None:
    """A further `wake`, applied to a copy, never finds a lease that could have had its lock."""
    replica, copy = Replica(), Replica()
    queues: dict[str, list[int]] = {name: [] for name in NAMES}  # each begins with its holder
    for (action, given), result in run_history(replica, seed):
        copy.restore(replica)
        for name, queue in queues.items():
            is_queued = action == 'request' and given['name'] == name and isinstance(result, dict)
            if is_queued and given['lease'] not in queue:
                queue.append(given['lease'])
            if action == 'end_lease' and given['lease'] in queue:
                queue.remove(given['lease'])
            grant = replica.query('grant', name=name)
            assert grant is None or [grant['lease']] == queue[:1]
            if is_queued:
                is_granted = grant is not None and grant['lease'] == given['lease']
                assert result == {'token': grant['token'] if is_granted else 0}
            copy.apply('wake', {'name': name})
            assert copy.query('grant', name=name) == grant
            if queue and grant is None:
                copy.apply('wait', {'seconds': 60})
                assert copy.query('grant', name=name)['lease'] == queue[0]
                copy.restore(replica)


@with_seeds
def test_owner_gets_the_lock_at_the_time_that_the_query_has_named_and_not_before(seed: int) -> None:
    """Callers without leases poll the query `lease`, and send their next command at that time."""
    replica, copy = Replica(), Replica()
    for (action, given), result in run_history(replica, seed):
        if action not in ('acquire', 'join_queue') or result['acquired']:
            continue
        if replica.scheduler.schedule.lease_count:  # a lease may take the lock first
            continue
        slot = given['owner'] if action == 'join_queue' else ''
        lease = replica.query('lease', name=given['name'], owner=slot)
        copy.restore(replica)
        copy.scheduler.advance(lease['end'] - 0.5)
        assert not copy.apply(action, given)['acquired']
        copy.scheduler.advance(lease['end'])
        assert copy.apply(action, given)['acquired']


@with_seeds
def test_machine_that_is_restored_at_any_point_goes_on_exactly_like_the_original(seed: int) -> None:
    original, restored = Replica(), Replica()
    for step, result in run_history(original, seed):
        assert restored.apply(*step) == result
        assert restored.holders() == original.holders()
        assert restored.machine.snapshot() == original.machine.snapshot()
        assert restored.scheduler.snapshot() == original.scheduler.snapshot()
        restored.machine.reset()
        restored.restore(original)


@with_seeds
def test_nothing_is_left_once_all_callers_have_gone(seed: int) -> None:
    replica = Replica()
    for _ in run_history(replica, seed):
        pass
    assert replica.scheduler.schedule.is_empty
    replica.apply('wait', {'seconds': 60})
    replica.apply('job', {'name': 'x', 'every': 1})
    assert replica.machine.snapshot() | {'time': 0.0} == Lock().snapshot()


@pytest.mark.parametrize('protocol', [3, 4, RELEASE])
def test_logged_commands_have_the_results_that_they_had_in_earlier_releases(protocol: int) -> None:
    """Otherwise a replay, or a node of another release, could give a lock to another caller.

    The digest comes from version 0.20. A change of `Lock` that alters it needs a new protocol
    version. After a change of `run_history`, compute it again with an unchanged `Lock`.
    """
    outcomes = []
    for seed in range(6):
        replica = Replica()
        replica.scheduler.changes = changes_of(Program(release=protocol))
        for _, result in run_history(replica, seed):
            leases = [replica.query('lease', name='x', owner=owner) for owner in ('', 'a')]
            outcomes.append([result, replica.holders(), leases])
    text = json.dumps(outcomes, sort_keys=True, default=lambda error: error.__name__)
    assert sha256(text.encode()).hexdigest()[:16] == '21b5056ba26d3467'

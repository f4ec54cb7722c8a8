"""How clients wait for a lock on the key-value store. `simulation/resuming` has the faults."""

import asyncio
import json
from collections import Counter
from functools import wraps
from hashlib import sha256

import pytest

from consensual import LockLost, NoLeader, OutcomeUnknown, ProcessorFailed
from consensual._handles.locks import key_value
from consensual.http.client import calls
from consensual.http.client.protocol import MESSAGE_LENGTH
from consensual.machines import KeyValueStore
from tests.support.work import count_calls
from tests.unit.handles.locks.scene import Scene, intercept

pytestmark = pytest.mark.simulated

QUEUE = f'@waiting/{sha256(b"x").hexdigest()}/'


class StoreScene(Scene):
    """A scene on the key-value store.

    queries: how often the node has run each query.
    """

    def __init__(self):
        self.queries = Counter()
        super().__init__(self._make_store, heartbeat=1, is_watched=True)

    def _make_store(self):
        def counted(name, query):
            @wraps(query)
            def run(parameters):
                self.queries[name] += 1
                return query(parameters)

            return run

        store = KeyValueStore()
        store.queries = {name: counted(name, query) for name, query in store.queries.items()}
        return store

    def keys(self):
        return [each['key'] for each in self.query('range', {'prefix': ''})['items']]

    def join_as_earlier_release(self, owner):
        self.execute('put', {'key': QUEUE + owner, 'value': None, 'ttl': 3600})


@pytest.fixture
def scene():
    with StoreScene() as scene:
        yield scene


@pytest.mark.parametrize(('ttl', 'limit'), [(3, 3), (3600, 10)])
def test_dead_waiter_delays_the_next_one_for_its_ttl_and_at_most_10_s(scene, ttl, limit):
    scene.ask('holder', 1)
    scene.ask('dying', ttl=ttl)
    last = scene.ask('last')
    scene.simulation.clients['dying'].crash()
    last.result(limit + 0.5)
    assert (scene.turns, scene.keys()) == (['holder', 'last'], [])


def test_waiters_keep_their_order_for_longer_than_their_leases(scene):
    scene.ask('holder', 13, ttl=600)
    scene.ask('first', ttl=2)
    scene.ask('second', ttl=10)
    scene.ask('third', ttl=1)
    scene.ask('last', ttl=10).result(13)
    assert scene.turns == ['holder', 'first', 'second', 'third', 'last']


def test_waiter_with_a_short_ttl_does_not_flood_the_log(scene):
    scene.ask('holder', 9, ttl=600)
    scene.ask('waiter', ttl=0.15)
    before = scene.node.status.last_index
    scene.run(4)
    assert scene.node.status.last_index - before <= 3 * 4  # renewals by `ttl` would be 20 a second


def test_waiter_whose_place_has_expired_queues_again_at_the_end(scene):
    scene.ask('holder', 6)
    paused = scene.ask('paused', ttl=2)
    scene.ask('next')
    scene.simulation.clients['paused'].pause(3)
    scene.run(4)
    scene.ask('later').result()
    paused.result()
    assert scene.turns == ['holder', 'next', 'paused', 'later']


@pytest.mark.parametrize('shares_client', [False, True])
def test_waiter_behind_another_queues_again_as_soon_as_its_place_has_expired(scene, shares_client):
    scene.ask('holder', 5)
    scene.ask('first', client=scene.operator if shares_client else None)
    paused = scene.ask('paused', client=scene.operator, ttl=2)
    scene.operator.pause(3)
    scene.run(4)
    scene.ask('later').result(2)
    paused.result(1)
    assert scene.turns == ['holder', 'first', 'paused', 'later']


def test_slow_waiter_keeps_its_turn_while_its_place_lasts(scene):
    scene.ask('holder', 2)
    scene.ask('slow')
    scene.ask('impatient', timeout=1)
    scene.ask('next')
    scene.simulation.clients['slow'].pause(6)
    scene.run(2)
    scene.ask('last').result(5)  # it finds the lock free
    assert scene.turns == ['holder', 'slow', 'next', 'last']


@pytest.mark.parametrize('shares_client', [False, True])
def test_turn_wakes_only_the_next_waiter(scene, shares_client):
    client = scene.operator if shares_client else None
    scene.ask('holder', 2)
    waiters = [scene.ask(f'waiter{n}', 0.02, client) for n in range(12)]
    scene.queries.clear()
    for call in waiters:
        call.result()
    assert scene.queries['read'] <= 2 * len(waiters)


@pytest.mark.parametrize('timeout', [None, 0, 0.3])
@pytest.mark.parametrize('ttl', [10, 60])
def test_waiter_leaves_no_key_and_no_lease(scene, timeout, ttl):
    holder = scene.ask('holder', 1)
    waiter = scene.ask('waiter', timeout=timeout, ttl=ttl)
    scene.simulation.run_until(lambda: holder.is_done and waiter.is_done)
    assert isinstance(waiter.error, TimeoutError) == (timeout is not None)
    assert (scene.keys(), scene.query('leases')['leases']) == ([], [])


@pytest.mark.parametrize('client_timeout', [1, 5, 60])
def test_leftovers_of_an_earlier_release_are_passed_even_without_waiting(scene, client_timeout):
    for owner in 'abcde':
        scene.join_as_earlier_release(owner)
    client = scene.simulation.client(timeout=client_timeout)
    scene.ask('new', client=client, timeout=0).result(2.5)
    assert (scene.turns, scene.keys()) == (['new'], [])


def test_waiter_of_an_earlier_release_keeps_its_turn_for_2_s(scene):
    holder = scene.ask('holder', 5)
    scene.join_as_earlier_release('old')
    new = scene.ask('new')
    holder.result()
    scene.run(1.8)
    take = [{'op': 'put', 'key': '@locks/x'}, {'op': 'delete', 'key': f'{QUEUE}old'}]
    assert scene.turns == ['holder']
    scene.execute('transaction', {'success': take})
    scene.run(5)
    assert scene.turns == ['holder']
    scene.execute('delete', {'key': '@locks/x'})
    new.result(0.2)


def test_waiter_of_an_earlier_release_gets_its_turn_when_the_one_ahead_leaves(scene):
    for owner in 'ab':
        scene.join_as_earlier_release(owner)
    new = scene.ask('new')
    scene.execute('delete', {'key': f'{QUEUE}a'})
    scene.run(1)
    assert scene.turns == []
    new.result(2)


def test_waiter_that_polls_notices_that_the_one_ahead_has_moved_behind_it(scene, monkeypatch):
    """Otherwise each would wait for the other."""
    monkeypatch.setattr(key_value, 'CALL_LIMIT', 0)
    lease = scene.execute('grant', {'ttl': 600})['id']
    put = {'op': 'put', 'key': f'{QUEUE}other', 'lease': lease}
    scene.execute('transaction', {'success': [put]})
    waiter = scene.ask('waiter')
    scene.simulation.clients['waiter'].pause(0.5)
    scene.execute('delete', {'key': put['key']})
    scene.execute('transaction', {'success': [put]})
    waiter.result(2)


def test_waiter_notices_a_release_that_was_compacted_away(scene):
    scene.execute('put', {'key': '@locks/x', 'value': 1})
    waiter = scene.ask('waiter')
    scene.simulation.clients['waiter'].pause(4)  # its query ends meanwhile
    scene.run(3.5)
    scene.execute('delete', {'key': '@locks/x'})
    for _ in range(2):
        revision = scene.execute('put', {'key': 'other', 'value': 1})['version']
    scene.execute('compact', {'revision': revision})
    waiter.result(1)


def test_waiters_leave_room_for_the_other_calls_of_their_client(scene, monkeypatch):
    monkeypatch.setattr(calls, 'WINDOW', 8)
    monkeypatch.setattr(key_value, 'CALL_LIMIT', 4)
    names = [f'lock {number}' for number in range(9)]
    puts = [{'op': 'put', 'key': f'@locks/{name}'} for name in names]
    scene.execute('transaction', {'success': puts})
    client = scene.simulation.client()
    waiters = [scene.ask(name, client=client, name=name) for name in names]
    client.call(client.execute('delete', {'key': f'@locks/{names[-1]}'})).result(0.1)
    waiters[-1].result(0.5)  # it polls


def list_concerts(city: str) -> list[str]:
    return [city]


@pytest.mark.parametrize('events', [None, list_concerts, lambda _: {'own': 'result'}])
def test_waiters_take_turns_on_an_extended_store_that_hides_or_replaces_events(events):
    class Extended(StoreScene):
        def _make_store(self):
            store = super()._make_store()
            del store.queries['events']
            if events:
                store.queries['events'] = events
            return store

    with Extended() as scene:
        scene.join_as_earlier_release('dead')
        calls = [scene.ask(label, 1) for label in 'abc']
        for call in calls:
            call.result(10)
    assert scene.turns == ['a', 'b', 'c']


def test_lock_is_renewed_in_time_after_a_hand_over_on_a_far_link(scene):
    """The attempt takes two round trips, which count towards `ttl`."""
    far = scene.simulation.client('far')
    execute = far.execute

    async def execute_slowly(*arguments, **options):
        await asyncio.sleep(0.5)
        return await execute(*arguments, **options)

    far.execute = execute_slowly
    scene.ask('holder', 0.5)
    scene.ask('far', 3, far, ttl=2).result()
    assert scene.turns == ['holder', 'far']


def test_slow_response_does_not_postpone_the_next_renewal(scene):
    client = scene.simulation.client('reader')
    execute = client.execute

    async def respond_slowly(*arguments, **options):
        return await asyncio.sleep(1.6, await execute(*arguments, **options))

    async def hold():
        async with client.lock('x', ttl=5):
            client.execute = respond_slowly
            await asyncio.sleep(12)
        return 'kept'

    assert client.call(hold()).result() == 'kept'


# The commands of a hand-over.


@pytest.mark.parametrize(
    ('is_held', 'expected'),
    [
        (False, ['grant', 'transaction', 'revoke']),
        (True, ['grant', 'transaction', 'keep_alive', 'transaction', 'revoke']),
    ],
)
def test_free_lock_takes_three_commands_and_a_contended_one_five(scene, is_held, expected):
    actions = []
    intercept(scene.operator, lambda action, apply: actions.append(action) or apply())
    if is_held:
        scene.ask('holder', 1)
    scene.ask('caller', client=scene.operator).result()
    assert actions == expected


def test_waiter_starts_to_hold_with_its_whole_ttl(scene):
    holder = scene.ask('holder', 3)
    scene.ask('dying', 60)
    last = scene.ask('last')
    holder.result()
    scene.run(0.1)
    scene.simulation.clients['dying'].crash()
    scene.run(9.5)
    assert scene.turns == ['holder', 'dying']
    last.result(1)


def test_renewal_that_arrives_after_the_key_is_gone_does_not_confirm_the_lock(scene):
    async def delay_renewals(action, apply):
        await asyncio.sleep(1 if action == 'keep_alive' else 0)
        return await apply()

    slow = scene.simulation.client()
    intercept(slow, delay_renewals)
    holder = scene.ask('holder', 1)
    waiter = scene.ask('slow', client=slow)
    holder.result()
    scene.run(0.1)
    assert scene.execute('delete', {'key': '@locks/x'}) == {'deleted': True}
    scene.ask('other', 4).result()
    assert scene.turns == ['holder', 'other']
    waiter.result()


def test_waiter_with_a_long_ttl_that_gives_up_in_an_outage_does_not_get_the_lock(scene):
    late = []

    async def apply_after_the_outage(action, apply):
        if action != 'revoke':  # by then, the node has stepped down and accepts nothing
            late.append(apply)
        await asyncio.Event().wait()

    client = scene.simulation.client()
    is_down = False
    intercept(
        client, lambda name, apply: apply_after_the_outage(name, apply) if is_down else apply()
    )
    scene.ask('holder', 1)
    waiter = scene.ask('waiter', client=client, ttl=3600, timeout=2)
    is_down = True
    with pytest.raises(TimeoutError):
        waiter.result()
    assert late
    for apply in late:
        client.call(apply()).result()
    assert scene.query('get', {'key': '@locks/x'}) is None


@pytest.mark.parametrize('ttl', [10, 60])
def test_waiter_that_fails_gives_up_its_place(scene, ttl):
    scene.ask('holder', 1)
    waiters = [scene.ask(label, ttl=ttl) for label in 'abc']
    quota = {'limit': 1, 'is_automatic': False}
    scene.node.spawn('quota', scene.node.node.operations.administer('@quota', quota)).result()
    scene.run(1)
    assert [type(call.error) for call in waiters] == [ProcessorFailed] * 3
    assert (scene.keys(), scene.query('leases')['leases']) == ([], [])


# Many tasks of one client.


def ask_at_once(scene, client, tasks, **options):
    async def take_turn(number):
        async with client.lock('x', **options):
            scene.turns.append(number)

    async def burst():
        await asyncio.gather(*map(take_turn, range(tasks)))

    call = client.call(burst())
    scene.run(0.5)
    return call


@pytest.mark.parametrize('ttl', [2, 60])
def test_tasks_of_one_client_keep_their_positions_among_other_clients(scene, ttl):
    scene.ask('holder', 4, scene.operator)
    ask_at_once(scene, scene.operator, 20, ttl=ttl)
    scene.ask('other')
    scene.ask('last', client=scene.operator).result()
    assert scene.turns == ['holder', *range(20), 'other', 'last']


@pytest.mark.more
def test_cost_of_joining_a_queue_does_not_grow_with_the_waiting_tasks_of_a_client(scene):
    scene.ask('holder', 9)
    ask_at_once(scene, scene.operator, 1)
    with count_calls() as behind_few:
        ask_at_once(scene, scene.operator, 20)
    ask_at_once(scene, scene.operator, 300)
    with count_calls() as behind_many:
        ask_at_once(scene, scene.operator, 20)
    assert behind_many[0] < 1.3 * behind_few[0]


@pytest.mark.more
def test_burst_that_needs_several_messages_is_served_in_order(scene):
    tasks = MESSAGE_LENGTH + 10
    scene.ask('holder', 1, scene.operator)
    ask_at_once(scene, scene.operator, tasks, ttl=60).result()
    assert scene.turns == ['holder', *range(tasks)]


def test_burst_that_times_out_while_it_is_joining_leaves_nothing(scene, monkeypatch):
    monkeypatch.setattr(key_value, 'JOIN_LIMIT', 2)
    holder = scene.ask('holder', 1)
    assert isinstance(ask_at_once(scene, scene.operator, 8, timeout=0).error, TimeoutError)
    holder.result()
    assert (scene.turns, scene.keys(), scene.query('leases')['leases']) == (['holder'], [], [])


def test_first_burst_of_a_client_probes_the_store_once_and_reads_the_queue_once(scene):
    scene.ask('holder', 1)
    scene.queries.clear()
    ask_at_once(scene, scene.operator, 10)
    assert scene.queries['read'] == 2


def test_task_that_gives_up_lets_the_next_task_of_its_client_proceed(scene):
    scene.ask('holder', 2)
    scene.ask('impatient', client=scene.operator, timeout=1)
    at_once = scene.ask('at once', client=scene.operator, timeout=0)
    assert isinstance(at_once.error, TimeoutError)
    scene.ask('patient', client=scene.operator).result(2)
    assert scene.turns == ['holder', 'patient']


def test_task_keeps_its_position_in_its_client_after_a_temporary_error(scene):
    errors = [OutcomeUnknown('the response was lost')]

    async def fail_one_renewal(action, apply):
        if action == 'keep_alive' and errors:
            raise errors.pop()
        return await apply()

    intercept(scene.operator, fail_one_renewal)
    scene.ask('holder', 5)
    scene.ask('first', client=scene.operator)
    scene.ask('second', client=scene.operator).result(6)
    assert (errors, scene.turns) == ([], ['holder', 'first', 'second'])


def test_task_that_has_lost_its_place_does_not_block_the_next_task_of_its_client(scene):
    scene.ask('holder', 1)
    first = scene.ask('first', client=scene.operator)
    _, place = scene.keys()
    scene.ask('second', client=scene.operator)
    scene.execute('delete', {'key': place})
    first.result(2)
    assert scene.turns == ['holder', 'second', 'first']


def test_only_what_locks_write_is_taken_for_a_record_of_a_lock(scene):
    """An import skips such records, so a user's key must not be mistaken for one."""
    for label in 'ab':
        scene.ask(label, 1)
    items = scene.query('range', {'prefix': ''})['items']
    assert len(items) == 2
    for item in items:
        key, value = item['key'], json.dumps(item['value'])
        assert key_value.is_lock_record(key, value)
        assert not key_value.is_lock_record(key, '"of a user"')
        assert not key_value.is_lock_record(f'copy/{key}', value)
    assert not key_value.is_lock_record(f'{QUEUE}of a user', 'null')


# Deleted keys.


@pytest.mark.parametrize('ttl', [2, 10, 3600])
@pytest.mark.parametrize('has_successor', [False, True])
def test_holder_notices_within_10_s_that_its_key_was_deleted(scene, ttl, has_successor):
    holder = scene.ask('holder', 100, ttl=ttl)
    scene.run(10.1)  # just after a check
    scene.execute('delete', {'key': '@locks/x'})
    if has_successor:
        scene.ask('next', 100)
    with pytest.raises(LockLost, match="the key of the lock 'x' was deleted"):
        holder.result(10)
    assert scene.keys() == (['@locks/x'] if has_successor else [])


def test_holder_stops_at_its_next_renewal_if_its_lease_was_revoked(scene):
    holder = scene.ask('holder', 100, ttl=3)
    [lease] = scene.query('leases')['leases']
    scene.execute('revoke', {'id': lease})
    with pytest.raises(LockLost):
        holder.result(1.5)


def test_holder_checks_its_key_once_in_10_s_and_not_after_the_release(scene):
    scene.ask('holder', 25, ttl=3)
    scene.queries.clear()
    scene.run(45)
    assert scene.queries == {'read': 2}


def test_slow_check_that_fails_costs_no_lock_and_is_repeated(scene):
    async def fail_slowly(*_, **__):
        client.query = query
        await asyncio.sleep(5)
        raise NoLeader('no response')

    client = scene.simulation.client()
    holder = scene.ask('holder', 100, client, ttl=2)
    query, client.query = client.query, fail_slowly
    scene.run(18)
    assert (client.query, holder.is_done) == (query, False)
    scene.execute('delete', {'key': '@locks/x'})
    with pytest.raises(LockLost, match='was deleted'):
        holder.result(3)

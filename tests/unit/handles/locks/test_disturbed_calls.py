"""Whichever commands or queries of a caller go wrong, a lock has one holder and is passed on."""

import asyncio
from contextlib import suppress
from itertools import count

import pytest

from consensual import InvalidParameters, LockLost, NoLeader, OutcomeUnknown
from consensual.machines import KeyValueStore, Lock
from consensual.raft.errors import NotInUse, TooManyWaiting
from tests.support.objects.clusters import use_protocol
from tests.unit.handles.locks.scene import LockWithoutLeases, Scene, intercept

pytestmark = pytest.mark.simulated

DELAY = 3.5
"""Seconds for which a slow call is held up: longer than a short `ttl`, within a call's timeout."""


async def refuse(_apply):
    raise NoLeader('the call was refused')


async def lose_response(apply):
    await apply()
    raise OutcomeUnknown('the response was lost')


async def delay_request(apply):
    await asyncio.sleep(DELAY)
    return await apply()


async def delay_response(apply):
    return await asyncio.sleep(DELAY, await apply())


class Contenders:
    """The clients 'first', 'disturbed' and 'last', which ask for a lock of their own.

    The command or query of 'disturbed' with the number `call_number` goes through `mishap`.

    events: ('enter', label) or ('leave', label), each time that a client's body begins or ends.
    tokens: the fencing token of each body.
    had_mishap: whether 'disturbed' has made enough calls to meet the mishap.
    """

    def __init__(self, simulation, *, mishap, call_number):
        self.simulation = simulation
        self.events = []
        self.tokens = []
        self.had_mishap = False
        self._lock_name = f'lock {call_number}'
        self._clients = {label: simulation.client() for label in ('first', 'disturbed', 'last')}
        numbers = count()

        def send(_, apply):
            if next(numbers) != call_number:
                return apply()
            self.had_mishap = True
            return mishap(apply)

        for client in self._clients.values():
            self._let_choose_a_strategy(client)
        for method in 'execute', 'query':
            intercept(self._clients['disturbed'], send, method)

    def _let_choose_a_strategy(self, client):
        async def use_another_lock():
            async with client.lock('another'):
                pass

        client.call(use_another_lock()).result()

    def ask(self, label, *, hold_for, ttl):
        """Let a client ask for the lock; return its call after 0.1 seconds."""
        client = self._clients[label]

        async def take_turn():
            async with client.lock(self._lock_name, ttl=ttl) as token:
                self.events.append(('enter', label))
                self.tokens.append(token)
                try:
                    await asyncio.sleep(hold_for)
                finally:
                    self.events.append(('leave', label))

        call = client.call(take_turn())
        self.simulation.run(0.1)
        return call

    def crash(self):
        for client in self._clients.values():
            client.crash()


def disturb_each_call(machine, mishap):
    """Yield new contenders with the mishap in call 0, in call 1, and so on, and at last in none."""
    with Scene(machine) as scene:
        for number in range(100):
            contenders = Contenders(scene.simulation, mishap=mishap, call_number=number)
            yield contenders
            contenders.crash()
            if not contenders.had_mishap:
                break
    assert 1 < number < 99, 'the calls were not intercepted, or they never end'


def without_overlap(events):
    """Return the events that there would be if each body had ended before the next one began."""
    holders = [label for step, label in events if step == 'enter']
    return [(step, label) for label in holders for step in ('enter', 'leave')]


class LockOfProtocol1(Lock):
    """Its query `lease` knows no owners, because there are no queues."""

    def __init__(self):
        super().__init__()
        find_lease = self.queries['lease']

        def find_lease_by_name(parameters):
            if 'owner' in parameters:
                raise InvalidParameters('lease takes {name}')
            return find_lease(parameters)

        self.queries = {**self.queries, 'lease': find_lease_by_name}


@pytest.fixture
def machine(request, monkeypatch):
    if request.param is LockOfProtocol1:
        use_protocol(monkeypatch, 1)
    return request.param


def each_machine(*, ttl, other_store_ttl=None):
    """Run a test on each state machine that has locks.

    other_store_ttl: a further case for the store, which gives a waiter a second lease if `ttl` is
        short or long.
    """
    cases = [(each, ttl) for each in (Lock, LockWithoutLeases, LockOfProtocol1, KeyValueStore)]
    if other_store_ttl is not None:
        cases.append((KeyValueStore, other_store_ttl))
    return pytest.mark.parametrize(('machine', 'ttl'), cases, indirect=['machine'])


@each_machine(ttl=3, other_store_ttl=11)
@pytest.mark.parametrize('mishap', [pytest.param(refuse, marks=pytest.mark.long), lose_response])
@pytest.mark.more
def test_one_failed_call_costs_nobody_the_lock_and_delays_nobody(machine, ttl, mishap):
    limit = ttl / 2 + 1.2
    if machine is LockOfProtocol1 and mishap is refuse:
        limit += ttl  # a release by token is not safe to repeat, so the lock has to expire
    for contenders in disturb_each_call(machine, mishap):
        contenders.ask('first', hold_for=0.5, ttl=ttl)
        disturbed = contenders.ask('disturbed', hold_for=ttl / 2, ttl=ttl)
        contenders.ask('last', hold_for=0, ttl=ttl).result(limit=limit)
        disturbed.result(limit=limit)

        assert len(contenders.tokens) == 3
        assert contenders.events == without_overlap(contenders.events)
        assert contenders.tokens == sorted(set(contenders.tokens))


@each_machine(ttl=3, other_store_ttl=1)
@pytest.mark.parametrize('mishap', [delay_request, delay_response])
@pytest.mark.more
def test_call_that_takes_longer_than_the_ttl_never_leads_to_two_holders(machine, ttl, mishap):
    for contenders in disturb_each_call(machine, mishap):
        contenders.ask('first', hold_for=0.3, ttl=9)
        disturbed = contenders.ask('disturbed', hold_for=ttl / 2, ttl=ttl)
        contenders.ask('last', hold_for=DELAY, ttl=9).result(limit=20)
        with suppress(LockLost):
            disturbed.result(limit=20)

        assert contenders.events == without_overlap(contenders.events)
        assert contenders.tokens == sorted(set(contenders.tokens))


@each_machine(ttl=9, other_store_ttl=30)
@pytest.mark.parametrize('is_contended', [False, True])
@pytest.mark.more
def test_caller_that_is_cancelled_during_any_call_leaves_the_lock_free(machine, ttl, is_contended):
    async def send_late(apply):
        await asyncio.sleep(0.2)
        return await apply()

    async def cancel(apply):
        await asyncio.sleep(0.15)
        disturbed.cancel()
        # A request that has been sent is applied, whatever happens to its caller.
        [result] = await asyncio.shield(asyncio.gather(send_late(apply), return_exceptions=True))
        return result

    for contenders in disturb_each_call(machine, cancel):
        if is_contended:
            contenders.ask('first', hold_for=0.3, ttl=ttl)
        disturbed = contenders.ask('disturbed', hold_for=0, ttl=ttl)
        assert contenders.simulation.run_until(lambda call=disturbed: call.is_done, limit=2)
        contenders.simulation.run(0.5)
        contenders.ask('last', hold_for=0, ttl=ttl).result(limit=0.5)  # far less than `ttl`

        assert contenders.events == without_overlap(contenders.events)
        assert contenders.tokens == sorted(set(contenders.tokens))


@each_machine(ttl=3, other_store_ttl=12)
@pytest.mark.parametrize('has_renewed', [False, True])
def test_holder_that_is_cut_off_stops_before_the_next_begins_which_is_soon(
    machine, ttl, has_renewed
):
    """The holder has had to wait, which must not shorten its `ttl` in the cluster."""
    with Scene(machine) as scene:
        first = scene.ask('first', seconds=ttl / 4)
        holder = scene.ask('holder', seconds=100, ttl=ttl)
        first.result()
        scene.run(ttl / 2 if has_renewed else 0.2)
        scene.simulation.isolate('holder')
        scene.ask('next', ttl=3)
        assert scene.simulation.run_until(lambda: 'next' in scene.turns, limit=ttl + 0.5)
        assert isinstance(holder.error, LockLost)


@each_machine(ttl=3)
def test_caller_gets_the_lock_although_its_first_grant_has_expired_on_the_way(machine, ttl):
    delays = [7]

    async def delay_the_grant(action, apply):
        response = await apply()
        if delays and action in ('request', 'join_queue', 'acquire', 'transaction'):
            await asyncio.sleep(delays.pop())
        return response

    with Scene(machine) as scene:
        intercept(scene.operator, delay_the_grant)
        scene.ask('caller', client=scene.operator, ttl=ttl).result(limit=8)
        assert (delays, scene.turns) == ([], ['caller'])


def test_caller_with_a_long_ttl_gets_the_lock_although_each_attempt_is_slow():
    with Scene(KeyValueStore) as scene:
        intercept(scene.operator, lambda _, apply: delay_response(apply))
        scene.ask('caller', client=scene.operator, ttl=60).result(limit=20)


@each_machine(ttl=3)
@pytest.mark.parametrize('error', [NoLeader, NotInUse])
def test_caller_outlasts_refusals_that_come_at_once(machine, ttl, error):
    """They meet its first attempt and its first renewal."""
    refusals = count()

    async def refuse_for_a_while(_, apply):
        if (scene.simulation.now - started_at) % 1.2 < 0.3:
            assert next(refusals) < 1000
            raise error('the call was refused')
        return await apply()

    with Scene(machine) as scene:
        started_at = scene.simulation.now
        intercept(scene.operator, refuse_for_a_while)
        call = scene.ask('caller', seconds=ttl + 0.5, client=scene.operator, ttl=ttl)
        call.result(limit=ttl + 2)


@each_machine(ttl=3)
def test_waiter_gives_up_at_its_timeout(machine, ttl):
    with Scene(machine) as scene:
        scene.ask('holder', seconds=100, ttl=ttl)
        waiter = scene.ask('waiter', timeout=0.3)
        scene.run(0.5)
        assert isinstance(waiter.error, TimeoutError)


def test_caller_with_a_long_timeout_outlasts_an_outage_before_its_first_attempt():
    with Scene(Lock) as scene:
        scene.simulation.isolate('operator')
        call = scene.ask('caller', client=scene.operator, timeout=60)
        scene.run(8)
        scene.simulation.heal()
        call.result()


@pytest.mark.parametrize('failures', [1, 2])
def test_waiter_is_not_stranded_by_a_watch_that_failed_before_it_came(failures):
    """A slow caller keeps the failed watch in memory. The last caller gets the lock or an error."""
    requests, errors = count(), [TooManyWaiting('no room')] * failures

    async def lose_second_response(action, apply):
        if action == 'request' and next(requests) == 1:
            await apply()
            await asyncio.sleep(2)
            raise OutcomeUnknown('the response was lost')
        return await apply()

    async def fail():
        yield await asyncio.sleep(0.2)
        raise errors.pop()

    with Scene(Lock) as scene:
        client = scene.operator
        watch = client.watch_query
        client.watch_query = lambda *call, **options: fail() if errors else watch(*call, **options)
        intercept(client, lose_second_response)
        scene.ask('holder', seconds=1)
        calls = [scene.ask(label, client=client) for label in ('first', 'slow')]
        scene.run(0.2)
        calls.append(scene.ask('last', client=client))
        assert scene.simulation.run_until(lambda: all(call.is_done for call in calls), limit=3)
        assert isinstance(calls[0].error, TooManyWaiting)
        assert ('last' in scene.turns) is (failures == 1)

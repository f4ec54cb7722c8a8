"""A `ttl` and a `delay` mean real time, also while all nodes are down. A lease does not."""

import asyncio
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from consensual import Store
from consensual.collections import PostponeJob, Queue, RetryJob
from tests.unit.store.simulated import collect, simulate

HOUR = 3600
DAY = 24 * HOUR
UNSET_DATE = datetime(1970, 1, 2, tzinfo=UTC)


def crash(node):
    node.crash()


def stop(node):
    node.stop().result(600)


def restart_all(simulation, nodes, *, end=crash, after=0):
    for node in nodes:
        end(node)
    simulation.run(after)
    for node in nodes:
        node.restart()
    assert simulation.run_until(lambda: simulation.leader is not None, 60)


def run(node, main):
    return node.call(main(node.cluster)).result(100)


def codes_of(node):
    return node.cluster.keyspace('codes/', str)


async def store_codes(cluster):
    """Store a code for a day, and more codes for a minute than one command deletes."""
    codes = cluster.keyspace('codes/', str)

    async def store():
        for number in range(110):
            await codes.set(f'{prefix}{number}', 'secret', ttl=60)

    for prefix in 'ab':  # noqa: B007 - `store` reads it
        await cluster.transact(store)
    await codes.set('lasting', 'secret', ttl=DAY)


async def list_codes(node):
    return list(dict(await codes_of(node).items()))


@pytest.mark.parametrize(('size', 'end'), [(1, crash), (1, stop), (3, crash)])
def test_first_read_shows_no_key_that_has_expired_in_an_outage(size, end):
    with simulate() as simulation:
        nodes = simulation.start_cluster(size)
        run(nodes[0], store_codes)
        restart_all(simulation, nodes, end=end, after=8 * HOUR)
        reads = [node.call(list_codes(node)) for node in nodes]
        assert [read.result() for read in reads] == [['lasting']] * size


def test_restore_counts_the_time_since_the_backup():
    with simulate() as simulation:
        (old,) = simulation.start_cluster(1)
        run(old, store_codes)
        backup = old.call(old.node.operations.back_up()).result()
        old.crash()
        simulation.run(8 * HOUR)
        new = simulation.add('new')
        simulation.run(0.01)
        new.call(new.node.operations.restore(backup)).result()
        assert new.call(list_codes(new)).result() == ['lasting']


def test_delay_counts_an_outage():
    async def put(cluster):
        await cluster.queue('mails', str).put('due', delay=2 * HOUR)
        await cluster.queue('mails', str).put('not due', delay=2 * HOUR + 60)

    with simulate() as simulation:
        nodes = simulation.start_cluster(1)
        run(nodes[0], put)
        restart_all(simulation, nodes, after=2 * HOUR)
        assert run(nodes[0], lambda it: collect(it.queue('mails', str), 10)) == ['due']


def test_lease_keeps_its_remaining_time_in_an_outage():
    with simulate() as simulation:
        (node,) = simulation.start_cluster(1)
        node.execute('grant', {'id': 1, 'ttl': 60}).result()
        restart_all(simulation, [node], after=8 * HOUR)
        node.execute('put', {'key': 'a', 'value': 1}).result()
        assert node.query('lease', {'id': 1}).result()['remaining'] == pytest.approx(60, abs=2)


def test_date_that_is_set_just_before_a_write_and_a_restart_is_no_outage():
    with simulate() as simulation:
        (node,) = simulation.start_cluster(1)
        simulation.set_date(datetime(2031, 1, 1, tzinfo=UTC))
        node.call(codes_of(node).set('new', 'secret', ttl=60)).result()
        restart_all(simulation, [node])
        assert node.call(list_codes(node)).result() == ['new']


def test_date_that_is_set_just_before_a_clean_stop_is_no_outage():
    with simulate() as simulation:
        (node,) = simulation.start_cluster(1)
        node.call(codes_of(node).set('new', 'secret', ttl=60)).result()
        simulation.run(0.1)
        simulation.set_date(datetime(2031, 1, 1, tzinfo=UTC))
        restart_all(simulation, [node], end=stop)
        assert node.call(list_codes(node)).result() == ['new']


@pytest.mark.parametrize(('end', 'uptime'), [(stop, 45), (crash, 70)])
@pytest.mark.parametrize('lifetime', [{'ttl': 150}, {'lease': 1}], ids=['key', 'lease'])
def test_idle_node_without_a_date_keeps_its_running_time(end, uptime, lifetime):
    """A clean stop records the time. A crash loses at most a minute."""
    with simulate() as simulation:
        simulation.set_date(UNSET_DATE)
        (node,) = simulation.start_cluster(1)
        if 'lease' in lifetime:
            node.execute('grant', {'id': 1, 'ttl': 150}).result()
            put = {'op': 'put', 'key': 'a', 'value': '1', **lifetime}
            node.execute('transaction', {'success': [put]}).result()
        else:
            node.execute('put', {'key': 'a', 'value': 1, **lifetime}).result()
        found = []
        for _ in range(4):
            simulation.run(uptime)
            restart_all(simulation, [node], end=end)
            found.append(node.query('get', {'key': 'a'}).result() is not None)
        assert (found[:2], found[-1]) == ([True, True], False)


class Holds:
    """Expires one hold for each `expire` command."""

    def __init__(self):
        self.count = 0
        self.processors = {'hold': self.hold, 'expire': self.expire}
        self.queries = {'count': lambda _: self.count}

    @property
    def next_expiry(self):
        return HOUR if self.count else None

    def hold(self, count):
        self.count = count

    def expire(self, _):
        self.count -= 1


@pytest.mark.parametrize(('timeout', 'waits'), [(10, [2, 0]), (1, [0.5, 0.5])])
def test_backlog_delays_reads_for_two_seconds_at_most_and_fails_none(timeout, waits):
    with simulate(Holds) as simulation:
        (node,) = simulation.start_cluster(1)
        node.execute('hold', 10**6).result()
        restart_all(simulation, [node], after=8 * HOUR)
        for wait in waits:
            started_at = simulation.now
            assert node.call(node.node.query('count', None, timeout=timeout)).result() > 0
            assert simulation.now - started_at == pytest.approx(wait, abs=0.1)


@pytest.mark.parametrize(('state', 'runs_again'), [(Store, False), (Queue[str], True)])
def test_period_of_an_exclusive_job_counts_an_outage_except_on_a_store(state, runs_again):
    runs = []

    async def job(token):
        runs.append(token)

    async def work(cluster):
        worker = asyncio.create_task(cluster.run_exclusively('report', job, every=HOUR))
        await asyncio.sleep(20)
        worker.cancel()
        with suppress(asyncio.CancelledError):
            await worker

    with simulate(state) as simulation:
        nodes = simulation.start_cluster(1)
        run(nodes[0], work)
        restart_all(simulation, nodes, after=2 * HOUR)
        run(nodes[0], work)
    assert len(runs) == 1 + runs_again


@pytest.mark.parametrize('outcome', [RetryJob, PostponeJob])
def test_datetime_as_the_delay_of_a_retry_is_refused_with_the_expression_to_use(outcome):
    with pytest.raises(TypeError, match=r'invalid delay .* when\.timestamp\(\) - time\.time\(\)'):
        outcome(datetime(2030, 1, 1, tzinfo=UTC))

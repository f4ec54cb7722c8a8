"""What a periodic job logs, and when it runs after a failure, a restart or a change of period."""

import asyncio
import logging
import threading
from functools import partial
from hashlib import sha256
from itertools import pairwise

import pytest

from consensual import InvalidParameters
from consensual._handles import jobs
from consensual.collections import Counter
from consensual.machines import KeyValueStore, Lock
from consensual.raft import RELEASE
from consensual.testing import Simulation
from tests.support.objects.clusters import LIMIT, blocking_node, use_protocol
from tests.unit.handles.locks.scene import LockWithoutLeases


@pytest.fixture
def simulation(request):
    machine = getattr(request, 'param', Counter)
    with Simulation(machine, heartbeat=5, is_watched=False, is_traced=False) as simulation:
        simulation.start_cluster(1)
        yield simulation


def start(simulation, job, every, name='job'):
    client = simulation.client()
    return client.spawn('job', client.run_exclusively(name, job, every=every, ttl=600))


def job_of(*durations, error=None):
    """Return a job whose runs take these times. The last one is repeated."""
    remaining = [*durations]

    async def job(_):
        await asyncio.sleep(remaining.pop(0) if len(remaining) > 1 else remaining[0])
        if error is not None:
            raise error

    return job


def overdue(caplog):
    return [each for each in caplog.messages if 'has been running for' in each]


def test_run_that_hangs_gets_one_warning(simulation, caplog):
    job = job_of(1, 1, 1e6)
    for _ in range(2):
        start(simulation, job, 60)
    simulation.run(2 * 60 + 69)
    assert overdue(caplog) == []
    simulation.run(600)
    [warning] = overdue(caplog)
    assert "'job' has been running for 70 s" in warning


@pytest.mark.parametrize('error', [None, ValueError()])
def test_job_that_is_always_slow_gets_only_one_warning(simulation, caplog, error):
    start(simulation, job_of(15, error=error), 1)
    simulation.run(100)
    assert len(overdue(caplog)) == 1


def test_slow_job_gets_another_warning_when_it_hangs(simulation, caplog):
    start(simulation, job_of(15, 15, 1e6), 1)
    simulation.run(100)
    assert len(overdue(caplog)) == 2


def test_cancelled_run_is_not_reported_later(simulation, caplog):
    call = start(simulation, job_of(1e6), 60)
    simulation.run(30)
    call.cancel()
    simulation.run(100)
    assert overdue(caplog) == []


def test_job_without_a_period_is_never_overdue(simulation, caplog):
    start(simulation, job_of(1e6), None)
    simulation.run(100)
    assert overdue(caplog) == []


def test_process_logs_once_that_it_has_become_the_leader(simulation, caplog):
    def count():
        records = (each for each in caplog.records if each.levelno == logging.INFO)
        return sum("leader for the job 'a\\nb'" in each.getMessage() for each in records)

    caplog.set_level(logging.INFO, 'consensual')
    first = start(simulation, job_of(0), 1, 'a\nb')
    simulation.run(1)
    start(simulation, job_of(0), 1, 'a\nb')
    simulation.run(5)
    assert count() == 1
    first.cancel()
    simulation.run(5)
    assert count() == 2


def test_blocking_job_logs_the_same(caplog, monkeypatch):
    monkeypatch.setattr(jobs, 'OVERDUE', 0.01)
    caplog.set_level(logging.INFO, 'consensual')
    is_reported = threading.Event()

    def notice(record):
        if 'has been running for' in record.getMessage():
            is_reported.set()
        return True

    def hang(_):
        is_reported.wait(LIMIT)
        raise SystemExit

    monkeypatch.setattr(caplog.handler, 'filters', [notice])
    with blocking_node() as cluster, pytest.raises(SystemExit):
        cluster.run_exclusively('job', hang, every=0.01)
    assert is_reported.is_set()
    assert "leader for the job 'job'" in caplog.text


@pytest.mark.parametrize('simulation', [Counter, KeyValueStore, Lock], indirect=True)
@pytest.mark.parametrize(
    ('old', 'new', 'restarts', 'expected'),
    [
        (200, 200, [50, 90], 200),
        (200, 40, [50], 50),
        (200, 100, [30, 60, 90], 100),
        (40, 200, [30], 200),
    ],
)
def test_changed_period_counts_from_the_start_of_the_last_run(
    simulation, old, new, restarts, expected
):
    starts = []

    async def job(_):
        starts.append(simulation.now)
        await asyncio.sleep(20)

    call = start(simulation, job, old)
    assert simulation.run_until(lambda: starts)
    for at in restarts:
        simulation.run(starts[0] + at - simulation.now)
        call.cancel()
        call = start(simulation, job, new)
    assert simulation.run_until(lambda: len(starts) == 2, 300)
    assert starts[1] - starts[0] == pytest.approx(expected, abs=0.5)


@pytest.mark.parametrize('simulation', [KeyValueStore], indirect=True)
def test_shorter_period_counts_from_a_run_that_an_earlier_release_has_recorded(simulation):
    """Such a client stores only when the next run is due, as a lease with this id."""
    client = simulation.client()
    lease = int.from_bytes(sha256(b'job job').digest()[:8]) >> 2
    client.call(client.execute('grant', {'id': lease, 'ttl': 2400})).result()
    recorded_at, starts = simulation.now, []

    async def job(_):
        starts.append(simulation.now)

    simulation.run(60)
    start(simulation, job, 100)
    assert simulation.run_until(lambda: starts, 300)
    assert starts[0] - recorded_at == pytest.approx(100, abs=0.5)


def deploy(simulation, deployments):
    """Run a job in one process after another, each with a period and for some seconds.

    Return the seconds between the starts of its runs.
    """
    starts = []

    async def job(_):
        starts.append(simulation.now)
        await asyncio.sleep(1)

    for every, seconds in deployments:
        call = start(simulation, job, every)
        simulation.run(seconds)
        assert not call.is_done
        call.cancel()
    return [round(after - before) for before, after in pairwise(starts)]


@pytest.mark.parametrize('simulation', [KeyValueStore, Lock, LockWithoutLeases], indirect=True)
def test_next_holder_counts_from_the_latest_of_several_runs(simulation, caplog):
    """In the last deployment, each run takes longer than the period."""
    gaps = deploy(simulation, [(20, 5), (4, 2), (4, 4), (4, 4), (0.5, 2.5)])
    assert gaps == [5, 4, 4, 2, 1, 1]
    assert [each for each in caplog.records if each.levelno >= logging.WARNING] == []


@pytest.mark.parametrize('machine', [KeyValueStore, Lock])
@pytest.mark.parametrize(('protocol', 'gaps'), [(2, [5]), (3, [8]), (RELEASE, [8])])
def test_schedules_begin_with_protocol_version_3(machine, protocol, gaps, monkeypatch):
    use_protocol(monkeypatch, protocol)
    with Simulation(machine, heartbeat=5, is_watched=False, is_traced=False) as simulation:
        simulation.start_cluster(1)
        assert deploy(simulation, [(8, 5), (8, 5)]) == gaps


def test_job_that_keeps_failing_is_still_tried_once_a_minute(simulation):
    starts = []

    async def job(_):
        starts.append(simulation.now)
        raise ValueError

    start(simulation, job, 1)
    assert simulation.run_until(lambda: len(starts) == 9, 600)
    assert starts[-1] - starts[-2] < 61


def test_job_that_asks_to_exit_while_it_loses_its_lock_ends_the_call(simulation):
    class Exit(BaseException):
        """Like `SystemExit`, which would stop the event loop."""

    async def job(_):
        try:
            await asyncio.Event().wait()
        finally:
            raise Exit

    async def serve():
        with pytest.raises(Exit):
            await client.run_exclusively('job', job, every=60, ttl=2)

    client = simulation.client('holder')
    call = client.call(serve())
    simulation.run(0.5)
    simulation.isolate('holder')
    call.result(3)


@pytest.mark.parametrize('is_before_run', [False, True])
def test_blocking_job_goes_on_after_its_cluster_was_restarted(is_before_run, monkeypatch):
    """A signal handler can restart it during a run, or just before one begins."""
    tokens, begin_run = [], jobs.JobPlan.begin_run

    def restart_once(token):
        if not tokens:
            tokens.append(token)
            cluster.stop()
            cluster.start()

    def restart_and_begin(plan, token):
        restart_once(token)
        return begin_run(plan, token)

    def job(token):
        if tokens:
            tokens.append(token)
            raise SystemExit
        restart_once(token)

    monkeypatch.setattr(jobs, 'FIRST_PAUSE', 0.01)
    if is_before_run:
        monkeypatch.setattr(jobs.JobPlan, 'begin_run', restart_and_begin)
    with blocking_node() as cluster, pytest.raises(SystemExit):
        cluster.run_exclusively('job', job, every=0.01, ttl=0.5)
    assert tokens[1] > tokens[0]


async def send_mails(_):
    pass


def test_second_periodic_job_under_one_name_is_refused(simulation):
    client = simulation.client()
    first = client.call(client.run_exclusively('job', job_of(1), every=60))
    second = client.call(client.run_exclusively('job', send_mails, every=60))
    simulation.run(1)
    assert isinstance(second.error, InvalidParameters)
    assert not first.is_done


def test_one_function_may_compete_with_itself_and_be_replaced(simulation):
    async def replace_job():
        start = partial(client.run_exclusively, 'job', every=60)
        rivals = [asyncio.create_task(start(job_of(seconds))) for seconds in (1, 2)]
        await asyncio.sleep(10)
        assert [rival.cancel() for rival in rivals] == [True, True]
        await start(send_mails)

    client = simulation.client()
    call = client.call(replace_job())
    simulation.run(20)
    assert not call.is_done

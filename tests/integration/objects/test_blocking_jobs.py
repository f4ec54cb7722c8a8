"""`BlockingCluster.run_exclusively`: an ordinary function runs in one process at a time."""

import asyncio
import logging
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any, NoReturn

import pytest

from consensual._handles import jobs
from consensual.raft.errors import InvalidParameters, NodeStopped
from tests.support.objects.clusters import LIMIT, blocking_node, start_thread, use_protocol


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jobs, 'FIRST_PAUSE', 0.05)


def test_one_thread_at_a_time_runs_the_job_and_gets_its_result() -> None:
    events: list[int] = []

    def job(token: int) -> int:
        events.append(token)
        time.sleep(0.01)  # other threads could interfere now
        events.append(token)
        return token

    with blocking_node() as cluster, ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda _: cluster.run_exclusively('job', job), range(3)))
    assert len(set(results)) == 3
    assert events[::2] == events[1::2]


def test_job_that_raises_is_logged_and_runs_again(caplog: pytest.LogCaptureFixture) -> None:
    runs = 0

    def job(_: int) -> int:
        nonlocal runs
        runs += 1
        if runs < 3:
            raise ValueError('no\npaper')
        return runs

    with blocking_node() as cluster:
        assert cluster.run_exclusively('job', job) == 3
    lines = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    assert len(lines) == 2
    assert all(r"'ValueError: no\npaper'" in line for line in lines)


@pytest.mark.parametrize('is_lost', [False, True])
def test_periodic_job_keeps_its_lock_and_stops_between_two_runs_when_it_is_lost(
    is_lost: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise it would run again with an old token, at the same time as in another process."""
    if is_lost:  # only a lock without a lease can be released by another caller
        use_protocol(monkeypatch, 2)
    tokens: SimpleQueue[int] = SimpleQueue()
    options = {'every': 10 * LIMIT, 'ttl': 1.0} if is_lost else {'every': 0.05, 'ttl': LIMIT}
    with blocking_node() as cluster:
        running = start_thread(lambda: cluster.run_exclusively('job', tokens.put, **options))
        first = tokens.get(timeout=LIMIT)
        if is_lost:  # another caller gets the lock, as if this process had been paused
            cluster.run(cluster.node.execute('@locks.release', {'name': 'job', 'token': first}))
        second = tokens.get(timeout=LIMIT)
        assert second > first if is_lost else second == first
    with pytest.raises(NodeStopped):
        running.result(LIMIT)


def test_next_thread_waits_until_a_periodic_job_is_due() -> None:
    class Done(BaseException):
        """Ends the call."""

    starts: list[float] = []

    def job(_: int) -> None:
        starts.append(time.monotonic())
        raise Done

    with blocking_node() as cluster:
        recorded_at = time.monotonic()
        cluster.run(cluster.node.execute('@locks.job', {'name': 'job', 'every': 0.5, 'elapsed': 0}))
        with pytest.raises(Done):
            cluster.run_exclusively('job', job, every=0.5)
    assert starts[0] >= recorded_at + 0.5


@pytest.mark.skipif(not hasattr(signal, 'setitimer'), reason='this system has no such timers')
@pytest.mark.parametrize('error', [KeyboardInterrupt, ValueError])
@pytest.mark.parametrize('place', ['job', 'between runs', 'waiting'])
def test_signal_ends_the_call_and_releases_the_lock(place: str, error: type[BaseException]) -> None:
    """Ctrl-C raises `KeyboardInterrupt`, and the time limit of a task queue an ordinary error."""

    def handle_signal(*_: Any) -> NoReturn:
        raise error

    def job(_: int) -> None:
        signal.setitimer(signal.ITIMER_REAL, 0.2)
        if place == 'job':
            time.sleep(LIMIT)

    previous = signal.signal(signal.SIGALRM, handle_signal)
    try:
        with blocking_node() as cluster:
            blocker = cluster.lock('job')
            if place == 'waiting':
                start_thread(blocker.__enter__).result(LIMIT)
                signal.setitimer(signal.ITIMER_REAL, 0.5)
            with pytest.raises(error):
                cluster.run_exclusively('job', job, every=LIMIT, ttl=10 * LIMIT)
            if place == 'waiting':
                blocker.__exit__(None, None, None)
            acquiring = start_thread(lambda: cluster.run_exclusively('job', lambda _: 'free'))
            assert acquiring.result(LIMIT) == 'free'
    finally:
        signal.signal(signal.SIGALRM, previous)


def test_wrong_calls_raise_at_once() -> None:
    with blocking_node() as cluster:
        for name, options in (('', {}), ('x', {'ttl': -1}), ('x', {'every': 0})):
            with pytest.raises(InvalidParameters):
                cluster.run_exclusively(name, print, **options)
        for job in (None, lambda: None, asyncio.sleep):
            with pytest.raises(InvalidParameters, match='invalid job'):
                cluster.run_exclusively('x', job)  # type: ignore[arg-type]
    with pytest.raises(NodeStopped):
        cluster.run_exclusively('x', print)

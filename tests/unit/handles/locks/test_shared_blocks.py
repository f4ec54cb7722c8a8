"""Threads can share a blocking lock, as they share a `threading.Lock`."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from consensual import BlockingCluster
from consensual.collections import Semaphore
from tests.support.objects.clusters import LIMIT, blocking_node, start_thread


def test_second_thread_is_kept_out_and_leaves_the_first_one_its_lock() -> None:
    with blocking_node() as cluster:
        printer = cluster.lock('printer', ttl=LIMIT, timeout=0)
        with printer as first:
            for _ in range(2):
                with pytest.raises(TimeoutError):
                    start_thread(printer.__enter__).result(LIMIT)
        with printer as second:
            assert second > first


def test_another_thread_can_release_a_lock() -> None:
    with blocking_node() as cluster:
        printer = cluster.lock('printer', ttl=LIMIT, timeout=0)
        first = start_thread(printer.__enter__).result(LIMIT)
        printer.__exit__(None, None, None)
        with printer as second:
            assert second > first


@pytest.mark.parametrize('kind', ['lock', 'permit'])
def test_threads_take_turns(kind: str) -> None:
    tokens = []

    def work(_: int) -> None:
        with shared as token:
            tokens.append(token)
            cluster.object().free()  # lets the other threads run
            tokens.append(token)

    cluster = BlockingCluster('memory://x', peers=['memory://x'], state=Semaphore(1), data=None)
    with cluster, ThreadPoolExecutor(4) as pool:
        shared = cluster.lock('x') if kind == 'lock' else cluster.object().acquire()
        list(pool.map(work, range(12)))
    assert (tokens, len({*tokens})) == (sorted(tokens), 12)


def test_block_has_no_truth_value() -> None:
    cluster = BlockingCluster('memory://x', peers=['memory://x'], state=Semaphore(1), data=None)
    with cluster:
        for block in cluster.lock('x'), cluster.lease(), cluster.object().acquire(timeout=0):
            with pytest.raises(TypeError, match='write `with'):
                bool(block)

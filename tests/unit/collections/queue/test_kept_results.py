"""A kept result never stops its job from ending, and never stays for ever."""

import asyncio

import pytest

from consensual.collections import JobStatus, Queue
from consensual.raft import RELEASE, Gauge
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import use_protocol
from tests.support.objects.job_steps import keep_result
from tests.support.objects.migrating import back_up, migrate, restored, start
from tests.support.waiting import until

pytestmark = in_virtual_time


async def test_result_beyond_the_quota_is_kept_if_no_other_can_give_way():
    quota = 10_000
    result = 'x' * 2 * quota
    stop = asyncio.Event()

    async def handle(_):
        stop.set()
        return result

    async with start(Queue[int](), quota=quota) as cluster:
        await until(lambda: Gauge('quota_bytes', quota) in cluster.node.inspect())
        queue = cluster.state
        number = await queue.put(1, keep=60)
        await queue.work(handle, stop=stop)
        assert await queue.status(number) == JobStatus('done', 1, '', result)


async def test_migration_must_keep_the_timer_of_a_result_of_protocol_4(tmp_path, monkeypatch):
    use_protocol(monkeypatch, 4)
    async with start(Queue[int]()) as cluster:
        await cluster.state.put(1, keep=60)
        async with cluster.state.take():
            pass
        await back_up(cluster, tmp_path)
    with pytest.raises(ValueError, match='job 1 would never expire'):
        migrate(tmp_path, Queue[int](), lambda _, timers: timers.clear())
    migrate(tmp_path, Queue[int]())


@pytest.mark.parametrize(
    ('protocol', 'store'),
    [(4, 'consensual_ledger'), (9, 'consensual_results'), (RELEASE, 'consensual_results')],
)
async def test_result_that_a_migration_has_shortened_frees_its_part_of_the_quota(
    protocol, store, tmp_path, monkeypatch
):
    def shorten(state, _):
        state[store]['kept']['1']['status']['result'] = 'x'

    with monkeypatch.context() as patch:
        use_protocol(patch, protocol)
        async with start(Queue[str]()) as cluster:
            await keep_result(cluster.state, 20_000)
            await back_up(cluster, tmp_path)
    migrate(tmp_path, Queue[str](), shorten)
    async with restored(tmp_path, Queue[str](), quota=10_000) as cluster:
        await until(lambda: Gauge('quota_bytes', 10_000) in cluster.node.inspect())
        for _ in range(3):
            await cluster.state.put('x' * 2000)
        assert (await cluster.state.status(1)).result == 'x'

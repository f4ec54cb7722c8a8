"""A `Store` replaces a `KeyValueStore` of the previous release, and runs beside its `Store`."""

from pathlib import Path

import pytest

from consensual import Client, NotInUse, UnknownAction, retry_temporary
from tests.support.history import previous_release
from tests.support.pipeline.processes import compare_states
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.releases import PRESENT, Code, code_of

KEYS = '--state-machine', 'consensual.machines:KeyValueStore'
STORE = '--state-machine', 'consensual:Store'


@pytest.mark.asyncio
async def test_jobs_wait_until_all_nodes_run_a_store_of_either_release(
    tmp_path: Path,
) -> None:
    old = code_of(previous_release())
    urls = free_urls(2)
    first, second = nodes = [
        Process(it, tmp_path / str(it.port), environment=old, flags=KEYS) for it in urls
    ]

    async def sell(*, with_job: bool) -> None:
        await keys.set('sold', await keys.get('sold', 0) + 1)
        if with_job:
            await mails.put_on_commit('ann')

    async def expect_only_keys() -> None:
        await client.transact(lambda: sell(with_job=False))
        for call in lambda: mails.put('bob'), lambda: client.transact(lambda: sell(with_job=True)):
            # A `KeyValueStore` does not know the command, and a `Store` must not use it yet.
            with pytest.raises((UnknownAction, NotInUse), match=r'state=consensual\.Store\(\)'):
                await retry_temporary(call)

    async def restart(node: Process, code: Code, flags: tuple[str, str]) -> None:
        if code is old:  # the previous release must also open a snapshot of this one
            await cluster.client.ask_one(node.url, 'POST', '/snapshot', timeout=120.0)
        await node.kill()
        node.environment = code
        await node.start(*flags)  # the last --state-machine wins
        await wait_until(cluster.has_converged)

    async with started_cluster(nodes) as cluster, Client(urls, timeout=120) as client:
        keys, mails = client.keyspace('shop/', int), client.queue('mails', str)
        await expect_only_keys()
        for code, flags in (PRESENT, STORE), (old, KEYS), (PRESENT, STORE):
            await restart(first, code, flags)
            await expect_only_keys()

        await restart(second, old, STORE)
        await cluster.client.ask('POST', '/upgrade', timeout=120.0)
        await client.transact(lambda: sell(with_job=True))
        await restart(second, PRESENT, STORE)
        await restart(first, old, STORE)
        await client.transact(lambda: sell(with_job=True))
        assert await keys.get('sold') == 6
        assert [job.item for job in (await mails.list_jobs()).jobs] == ['ann', 'ann']
        await compare_states(first.url)

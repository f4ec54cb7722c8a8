"""The previous release may measure models in another way than this one. The sizes must agree."""

import asyncio
from pathlib import Path

import pytest

from consensual import Client
from tests.integration.releases import orders
from tests.integration.releases.orders import Shop, make_order
from tests.support.history import previous_release
from tests.support.pipeline.processes import compare_states
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.releases import PRESENT, code_of


@pytest.mark.asyncio
@pytest.mark.long
@pytest.mark.parametrize('majority', ['old', 'new'])
async def test_old_and_new_nodes_keep_equal_states_at_the_quota(
    majority: str, tmp_path: Path
) -> None:
    codes = {'old': code_of(previous_release()), 'new': PRESENT}
    # An old node creates the cluster, because it could not join one with a later protocol version.
    names = 'old', 'new', majority
    urls = free_urls(len(names))
    flags = '--state-machine', f'{orders.__name__}:Shop', '--quota', '1MB'
    nodes = [
        Process(url, tmp_path / str(url.port), environment=codes[name], flags=flags)
        for url, name in zip(urls, names, strict=True)
    ]
    async with started_cluster(nodes) as cluster, Client(urls, timeout=120) as client:
        if majority == 'old':  # the leader is the minority
            await cluster.client.ask('POST', '/leadership', str(urls[1]), timeout=60)
        shop = client.object(Shop)
        ids = await shop.orders.put_many([*map(make_order, range(24))])
        ids.append(await shop.orders.put(make_order(24)))
        accepted: list[bool] = []

        async def is_full() -> bool:
            offers = (shop.offer(make_order(len(accepted) + each)) for each in range(12))
            accepted.extend(await asyncio.gather(*offers))
            return not accepted[-1]

        await wait_until(is_full)
        assert all(await asyncio.gather(*map(shop.orders.cancel, ids)))
        await wait_until(is_full)

        assert (await shop.orders.sizes()).ready == sum(accepted) > 0
        await wait_until(cluster.has_converged)
        await compare_states(urls[0])  # the state includes the size of each job

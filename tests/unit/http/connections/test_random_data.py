"""Short runs of the fuzzer. `python -m tests.unit.http.fuzz` tries more inputs."""

import tracemalloc

import pytest

from tests.support.http.raw_connections import CLOSE, REPLY
from tests.unit.http.fuzz import MEMORY_LIMIT, fuzz


@pytest.mark.asyncio
@pytest.mark.parametrize(
    'target', ['nodes', 'clients', pytest.param('answers', marks=pytest.mark.more)]
)
@pytest.mark.more
async def test_random_data_do_not_change_a_node_nor_fill_its_memory(target: str) -> None:
    """They fail a call, or close the connection."""
    tracemalloc.start()
    try:
        counts = await fuzz(target, 500, seed=3)
        assert tracemalloc.get_traced_memory()[1] < MEMORY_LIMIT
    finally:
        tracemalloc.stop()
    assert counts[REPLY]
    assert counts[CLOSE]

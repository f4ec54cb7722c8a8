"""The membership calls of a simulated node give the same results as those of a `Node`."""

import re
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any

import pytest

from consensual.raft import ConsensualError, Node
from consensual.storage import MemoryStorage
from consensual.testing import Simulation
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time

PROCESSORS = {'count': len}


async def run_steps(nodes: list[Any], target_of: Callable[[Any], Any]) -> list[tuple[str, str]]:
    """Return how each step of a cluster's life ends, with the first clause of any error."""
    a, b, c = nodes
    steps = [
        lambda: target_of(a).solo(),
        lambda: target_of(a).attach_nodes([b.url, c.url]),
        lambda: b.enqueue('count', 'hello'),
        lambda: target_of(a).attach_nodes([b.url]),  # refused
        lambda: target_of(a).reset(),  # refused
        lambda: target_of(a).transfer_leadership(b.url),
        lambda: target_of(a).detach(),
        lambda: target_of(b).detach_nodes([a.url]),  # refused
        lambda: target_of(a).reset(),  # refused
        lambda: target_of(a).reset(cleared=True),
        lambda: target_of(b).attach_nodes([a.url], timeout=20, voter=False),
        lambda: b.operations.promote([a.url]),
        a.operations.leave,
        c.stop,
        c.start,
        lambda: target_of(c).solo(),  # refused
        lambda: target_of(c).solo(force=True),
    ]
    endings = []
    for step in steps:
        try:
            kind, text = 'returned', await step()
        except ConsensualError as error:
            kind, text = type(error).__name__, error
        endings.append((kind, re.split('[:,]', str(text))[0]))
    return endings


@pytest.mark.parametrize(
    'target_of', [lambda node: node, lambda node: node.operations], ids=['text', 'operations']
)
async def test_simulated_and_real_nodes_agree(target_of: Callable[[Any], Any]) -> None:
    async with AsyncExitStack() as stack:
        nodes = [
            Node.from_url(f'memory://{name}', processors=PROCESSORS, storage=MemoryStorage())
            for name in 'abc'
        ]
        for node in nodes:
            await stack.enter_async_context(node)
        real = await run_steps(nodes, target_of)
    with Simulation(PROCESSORS.copy) as simulation:
        simulated = await run_steps([simulation.add(name) for name in 'abc'], target_of)

    assert simulated == real
    assert [step for step, (_, text) in enumerate(real) if text != 'None'] == [3, 4, 7, 8, 15]

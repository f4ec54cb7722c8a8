"""Errors name a waiting command as its caller does, without the `?` of its conditional form."""

import pytest

from consensual import with_timeout
from consensual.collections import Queue
from consensual.raft.errors import ConsensualError
from consensual.testing import Simulation


@pytest.mark.parametrize('caller', ['node', 'client'])
@pytest.mark.parametrize('outage', [0, 30])
def test_timeout_names_the_command_that_was_called(caller: str, outage: float) -> None:
    with Simulation(Queue[str], seed=1) as simulation:
        nodes = simulation.start_cluster(3)
        client = simulation.client('producer')
        process = nodes[0] if caller == 'node' else client
        queue = process.machine if caller == 'node' else client.object(Queue[str])
        process.call(queue.put('first')).result()
        for node in nodes[1:] if caller == 'node' else nodes:
            node.crash()
        simulation.run(outage)
        with pytest.raises(ConsensualError, match=r"^'put' ") as error:
            process.call(with_timeout(queue.put, 0)('second')).result()
    assert 'put?' not in str(error.value)

"""A conditional call that times out in an outage says which kind of outage it was."""

import pytest

from consensual import with_timeout
from consensual.collections import Queue
from consensual.testing import Simulation


@pytest.mark.parametrize(('crashed', 'reason'), [(2, 'finds no leader'), (3, 'no node responds')])
def test_client_tells_a_lost_majority_from_a_lost_cluster(crashed, reason):
    with Simulation(Queue[int], is_watched=False, is_traced=False) as simulation:
        nodes = simulation.start_cluster(3)
        client = simulation.client()
        queue = client.object(Queue[int])
        client.call(queue.configure(max_size=1)).result()
        client.call(queue.put(1)).result()
        waiting = client.call(with_timeout(queue.put, 4)(2))
        simulation.run(0.5)
        for node in nodes[:crashed]:
            node.crash()
        with pytest.raises(TimeoutError, match=reason):
            waiting.result()

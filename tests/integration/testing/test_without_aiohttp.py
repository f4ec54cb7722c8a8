"""Only `Simulation.client` needs the extra `http`."""

import subprocess
import sys

PROGRAM = """
import sys

sys.modules['aiohttp'] = sys.modules['prometheus_client'] = None  # so that an import fails

import consensual.testing.__main__
from consensual.testing import *
from consensual.collections import Counter

with Simulation(Counter) as simulation:
    (node,) = simulation.start_cluster(1)
    assert node.call(node.cluster.state.add(1)).result() == 1
    settle(simulation)
"""


def test_simulation_without_clients_needs_no_aiohttp() -> None:
    subprocess.run([sys.executable, '-c', PROGRAM], check=True, timeout=100)

"""`python -m benchmarks simulator`: node-seconds of virtual time per second of real time.

A five-node cluster under light load: two commands a second, no faults.
"""

import argparse
from collections.abc import Sequence
from time import perf_counter

from consensual.testing import Simulation
from tests.soak.cluster import Store

NODES = 5
RUNS = {
    'neither invariants nor trace': {'is_watched': False, 'is_traced': False},
    'trace': {'is_watched': False, 'is_traced': True},
    'invariants': {'is_watched': True, 'is_traced': False},
    'invariants and trace': {'is_watched': True, 'is_traced': True},
}


def main(arguments: Sequence[str]) -> None:
    """Run the benchmark and print a table."""
    parser = argparse.ArgumentParser(prog='python -m benchmarks simulator', description=__doc__)
    parser.add_argument(
        '--seconds', type=float, default=100.0, help='virtual time of a run; default 100'
    )
    parser.add_argument('--repeat', type=int, default=3, help='runs for each median; default 3')
    options = parser.parse_args(arguments)
    print('| with | node-seconds per second |\n|---|---:|')
    for name, switches in RUNS.items():
        speeds = sorted(measure(options.seconds, **switches) for _ in range(options.repeat))
        print(f'| {name} | {speeds[len(speeds) // 2]:,.0f} |')


def measure(seconds: float, **switches: bool) -> float:
    """Return the node-seconds that one run simulates per second."""
    with Simulation(Store, seed=1, **switches) as simulation:
        simulation.start_cluster(NODES)
        end, begin = simulation.now + seconds, perf_counter()
        while simulation.now < end:
            simulation['n1'].execute('put', ['a', 1])
            simulation.run(0.5)
        return NODES * seconds / (perf_counter() - begin)

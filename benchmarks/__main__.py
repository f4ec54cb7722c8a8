"""Runs a benchmark: `python -m benchmarks NAME`."""

import os
import platform
import sys

from benchmarks import (
    cost,
    crowds,
    durable,
    host,
    machines,
    memory,
    network,
    orders,
    overload,
    pause,
    queue,
    quota,
    replicas,
    scale,
    simulator,
    size,
    transport,
    waiting,
)

BENCHMARKS = {
    'cost': cost,
    'crowds': crowds,
    'durable': durable,
    'machines': machines,
    'memory': memory,
    'network': network,
    'orders': orders,
    'overload': overload,
    'pause': pause,
    'queue': queue,
    'quota': quota,
    'replicas': replicas,
    'scale': scale,
    'simulator': simulator,
    'size': size,
    'transport': transport,
    'waiting': waiting,
}

if len(sys.argv) < 2 or sys.argv[1] not in BENCHMARKS:
    lines = [(module.__doc__ or '').partition('\n')[0] for module in BENCHMARKS.values()]
    sys.exit('\n'.join(['usage: python -m benchmarks NAME [--help] [options]', '', *lines]))
print(f'{host.describe_python()}, {os.cpu_count()} cores of {platform.machine()}.')
if sys.argv[1] == 'cost':  # other programs do not change a count
    sys.exit(cost.main(sys.argv[2:]))
with host.reporting_other_load():
    status = BENCHMARKS[sys.argv[1]].main(sys.argv[2:])
sys.exit(status)

"""`python -m benchmarks machines`: processor time of a `KeyValueStore`, by the number of its keys.

Figures are medians in milliseconds. Each key has a value of about 30 bytes.
"""

import argparse
import json
from collections.abc import Callable, Sequence
from random import Random
from statistics import median
from time import process_time
from typing import Any

from consensual.machines import KeyValueStore
from consensual.raft import Context

SIZES = 10_000, 100_000, 1_000_000


def main(arguments: Sequence[str]) -> None:
    """Run the benchmark and print a table."""
    parser = argparse.ArgumentParser(prog='python -m benchmarks machines', description=__doc__)
    parser.add_argument(
        '--sizes',
        type=int,
        nargs='+',
        default=SIZES,
        metavar='N',
        help='numbers of keys; default: 10000 100000 1000000',
    )
    parser.add_argument('--repeat', type=int, default=5, help='runs for each median; default 5')
    parser.add_argument('--ttl', action='store_true', help='set a ttl for every key')
    options = parser.parse_args(arguments)
    columns = [measure(size, options.repeat, has_ttl=options.ttl) for size in options.sizes]
    print(f'| ms | {" | ".join(f"{size:,} keys" for size in options.sizes)} |')
    print(f'|---|{"---:|" * len(columns)}')
    for operation in columns[0]:
        print(f'| {operation} | {" | ".join(f"{column[operation]:,.4g}" for column in columns)} |')


def measure(size: int, repeat: int, *, has_ttl: bool) -> dict[str, float]:
    """Return the milliseconds that each operation takes."""
    random = Random(size)
    keys = [f'user/{random.getrandbits(64):016x}' for _ in range(size)]
    store, other = KeyValueStore(), KeyValueStore()

    def put(machine: KeyValueStore, key: str, number: int) -> None:
        parameters: dict[str, Any] = {'key': key, 'value': {'name': 'someone', 'age': number}}
        if has_ttl:
            parameters['ttl'] = 1e6 + random.random()
        machine.processors['put'](parameters, context=Context(number, 1, number / 1e4))

    def put_all() -> None:
        for number, key in enumerate(keys, 1):
            put(store, key, number)

    def put_by_transactions() -> None:
        for number in range(1000):
            parameters = {'success': [{'op': 'put', 'key': f'other/{number}', 'value': 'v' * 30}]}
            store.processors['transaction'](parameters, context=Context(size + 1, 1, size / 1e4))

    first_puts = cpu_time(put_all) / size
    second_puts = cpu_time(put_all) / size
    snapshots = [cpu_time(store.snapshot) for _ in range(repeat)]
    stored = json.loads(json.dumps(store.snapshot()))
    restores, firsts, ranges = [], [], []
    for _ in range(repeat):
        restores.append(cpu_time(lambda: other.restore(stored)))
        firsts.append(cpu_time(lambda: put(other, 'new', 2 * size)))
        ranges.append(cpu_time(lambda: other.queries['range']({'prefix': 'user/', 'limit': 1})))
    return {
        'put of a new key': first_puts,
        'put of an existing key': second_puts,
        'transaction with one put': cpu_time(put_by_transactions) / 1000,
        'get': cpu_time(lambda: [store.queries['get']({'key': key}) for key in keys[:1000]]) / 1000,
        'range of 1,000': median(
            cpu_time(lambda: store.queries['range']({'prefix': 'user/'})) for _ in range(repeat)
        ),
        'snapshot': median(snapshots),
        'restore': median(restores),
        'first command after a restore': median(firsts),
        'first range after a restore': median(ranges),
    }


def cpu_time(call: Callable[[], Any]) -> float:
    """Return the processor time of a call in milliseconds, without the time to free its result."""
    begin = process_time()
    result = call()
    end = process_time()
    del result
    return (end - begin) * 1000

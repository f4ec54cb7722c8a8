"""`python -m tests.system.etcd.compare`: compare consensual with an installed etcd."""

import argparse
import random
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import count

from tests.system.etcd.comparison import Difference, find_difference
from tests.system.etcd.sequences import requests, sequences, with_outage, with_pages
from tests.system.etcd.server import Server
from tests.system.etcd.stores import running_consensual, running_etcd, running_pair


def main(arguments: Sequence[str]) -> int:
    """Print the smallest sequences that differ; return 1 if there is one, otherwise 0."""
    parser = argparse.ArgumentParser(
        prog='python -m tests.system.etcd.compare',
        description='Send the same requests to etcd and consensual, and compare the answers.',
    )
    parser.add_argument(
        '--url', help='compare this server (default: `consensual serve` is started)'
    )
    parser.add_argument('--grpc', action='store_true', help='use gRPC (default: JSON)')
    parser.add_argument(
        '--sequences', type=int, default=10_000, help='number of sequences (default: 10000)'
    )
    parser.add_argument(
        '--kind',
        choices=('requests', 'pages', 'outages'),
        default='requests',
        help='add a list in pages, or an outage, which takes seconds (default: only requests)',
    )
    parser.add_argument('--seed', type=int, help='draw the sequences of an earlier run')
    parser.add_argument(
        '--differences',
        type=int,
        default=1,
        help='go on until there are so many kinds of differences (default: 1)',
    )
    parser.add_argument(
        '--only',
        nargs='+',
        choices=requests,
        default=tuple(requests),
        metavar='PATH',
        help=f'draw only these requests, after some puts: {", ".join(requests)} (default: all)',
    )
    options = parser.parse_args(arguments)
    if options.url and options.kind == 'outages':
        parser.error('outages need clusters that this program has started: leave out --url')
    first_seed = random.randrange(2**32) if options.seed is None else options.seed
    print(f'seed {first_seed}', flush=True)
    scheme = 'grpc' if options.grpc else 'http'
    with ExitStack() as stack:
        if options.kind == 'outages':
            pairs = running_pair('etcd', scheme), running_pair('consensual', scheme)
            return _show([stack.enter_context(pair) for pair in pairs], options, first_seed)
        urls = [stack.enter_context(running_etcd(scheme))]
        urls.append(options.url or stack.enter_context(running_consensual(scheme)))
        servers = [Server(url) for url in urls]
        for server in servers:
            stack.callback(server.close)
        return _show(servers, options, first_seed)


def _show(servers: Sequence[Server], options: argparse.Namespace, first_seed: int) -> int:
    """Print each difference when it is found, then the number of sequences and the time."""
    etcd, other = servers
    kinds = {'pages': with_pages(), 'outages': with_outage()}
    drawn = kinds[options.kind] if options.kind in kinds else sequences(options.only)
    found: list[Difference] = []
    equal, start = count(1), time.monotonic()

    def show_progress() -> None:
        if (number := next(equal)) % 1000 == 0:
            print(f'{number} equal sequences in {time.monotonic() - start:.0f} s', flush=True)

    while len(found) < options.differences:
        difference = find_difference(
            etcd,
            other,
            count=options.sequences,
            drawn=drawn,
            first_seed=first_seed,
            known=found,
            compared=show_progress,
        )
        if difference is None:
            break
        found.append(difference)
        print(f'\ndifference {len(found)}:\n{difference}', flush=True)
    seconds = time.monotonic() - start
    print(f'\n{next(equal) - 1} equal sequences in {seconds:.0f} s, {len(found)} differences')
    return 1 if found else 0


if __name__ == '__main__':
    sys.exit(main(sys.argv[1:]))

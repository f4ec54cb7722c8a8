"""`python -m tests.system.memory`: `serve` survives large writes with 512 MiB. Needs Linux."""

import argparse
import asyncio
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.system.memory.experiment import ROUTES, VALUES, run


def main() -> None:
    """Print a line for each step. Raises `AssertionError` if a node fails or loses data."""
    rushes = [*ROUTES, 'mixed']
    parser = argparse.ArgumentParser(prog='python -m tests.system.memory')
    parser.add_argument('--rushes', nargs='+', choices=rushes, default=rushes, help='routes (all)')
    parser.add_argument('--writers', type=int, default=400, help='connections of a rush (400)')
    parser.add_argument('--seconds', type=float, default=10, help='length of a rush (10)')
    parser.add_argument('--value', choices=VALUES, default='ascii', help='the text of 1 MB (ascii)')
    parser.add_argument('--nodes', type=int, default=1, help='size of the cluster (1)')
    options = parser.parse_args()
    with TemporaryDirectory() as folder:
        asyncio.run(run(Path(folder), print, **vars(options)))


if __name__ == '__main__':
    main()

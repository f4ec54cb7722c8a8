"""`python -m tests.system.pipeline`: a full pipeline drains, on nodes of 512 MiB. Needs Linux."""

import argparse
import asyncio
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.system.pipeline.experiment import run


def main() -> None:
    """Print the progress. Raises if a process dies, a job fails for good, or a queue is stuck."""
    parser = argparse.ArgumentParser(prog='python -m tests.system.pipeline')
    parser.add_argument('--seconds', type=float, default=300, help='how long producers run (300)')
    parser.add_argument('--size', type=int, default=50_000, help='characters of a job (50000)')
    parser.add_argument('--quota', help='such as 16MiB, for a short run (what fits the memory)')
    options = parser.parse_args()
    with TemporaryDirectory() as folder:
        asyncio.run(run(Path(folder), partial(print, flush=True), **vars(options)))


if __name__ == '__main__':
    main()

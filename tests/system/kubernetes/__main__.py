"""`python -m tests.system.kubernetes`: run a control plane on three nodes, and kill leaders."""

import argparse
import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from tests.system.kubernetes.control_plane import missing_programs
from tests.system.kubernetes.experiment import run


def main(arguments: Sequence[str]) -> int:
    """Print the results; return 1 if one is wrong, 2 if a program is missing, and otherwise 0."""
    parser = argparse.ArgumentParser(prog='python -m tests.system.kubernetes', description=__doc__)
    parser.add_argument(
        '--minutes',
        type=float,
        default=30,
        help='at least 3. In a short run, memory still grows, which is reported (default: 30)',
    )
    parser.add_argument(
        '--kill-every',
        type=float,
        default=120,
        metavar='SECONDS',
        help='time between two kills of the leader, at least 20 (default: 120)',
    )
    parser.add_argument(
        '--folder', type=Path, help='new folder for data and logs (default: they are not kept)'
    )
    options = parser.parse_args(arguments)
    if options.minutes < 3 or options.kill_every < 20:
        parser.error('the run must take at least 3 minutes, and kills must be 20 s apart')
    if missing := missing_programs():
        print(
            f'not in PATH: {", ".join(missing)}. conda-forge has the package kubernetes-server, '
            'and Debian has etcd-client',
            file=sys.stderr,
        )
        return 2
    with tempfile.TemporaryDirectory() as temporary:
        folder = (options.folder or Path(temporary) / 'run').absolute()
        folder.mkdir(mode=0o700, parents=True)
        problems = run(folder, options.minutes, options.kill_every, partial(print, flush=True))
    return 1 if problems else 0


if __name__ == '__main__':
    sys.exit(main(sys.argv[1:]))

"""quota: a queue that is filled to its quota restarts, and holds what an earlier release could.

For each kind of job, a node with limited memory (`RLIMIT_DATA`) takes jobs until it refuses one.
It restarts with the same limit, finishes ten jobs, and takes a snapshot. An earlier release does
the same with as many jobs, but without a limit: its peak shows the memory that it would have
needed. Linux only.
"""

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).parents[1]
KINDS = 'texts', 'emoji', 'records', 'numbers'
MOST_JOBS = 20_000_000


def fill_and_restart(
    code: Path, kind: str, jobs: int, memory: int, first: str = 'fill'
) -> list[dict[str, int]]:
    """Return what `workers/quota_node.py` prints in both steps. Raises if one fails."""
    program = [sys.executable, '-P', str(ROOT / 'benchmarks/workers/quota_node.py')]
    with TemporaryDirectory() as folder:
        outputs = [
            subprocess.check_output(
                [*program, step, kind, folder, str(jobs), str(memory)],
                env=os.environ | {'PYTHONPATH': str(code)},
                timeout=1800,
            )
            for step in (first, 'restart')
        ]
    return [*map(json.loads, outputs)]


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog='python -m benchmarks quota', description=__doc__)
    parser.add_argument('--memory', type=int, default=256, help='in MiB')
    parser.add_argument('--kinds', nargs='+', choices=KINDS, default=['texts', 'records'])
    parser.add_argument('--earlier', type=Path, help='a checkout of the earlier release')
    parser.add_argument(
        '--no-quota',
        action='store_true',
        help="fill until the problem 'memory', as for other state",
    )
    options = parser.parse_args(arguments)
    if options.earlier and not (options.earlier / 'consensual').is_dir():
        parser.error(f'{options.earlier} has no directory consensual')
    memory, status = options.memory << 20, 0
    first = 'fill without quota' if options.no_quota else 'fill'
    print(f'Peak resident memory in MiB, with a limit of {options.memory}:\n')
    print('| jobs | admitted | filled | restarted | earlier: started | earlier: with a snapshot |')
    print('|---|---:|---:|---:|---:|---:|')
    for kind in options.kinds:
        filled, restarted = fill_and_restart(ROOT, kind, MOST_JOBS, memory, first)
        status |= restarted['jobs'] < filled['jobs']
        peaks = [filled['peak'], restarted['peak']]
        if options.earlier:
            _, earlier = fill_and_restart(options.earlier, kind, filled['jobs'], 0)
            peaks += earlier['started'], earlier['peak']
            status |= earlier['peak'] < memory
        cells = [kind, f'{filled["jobs"]:,}', *(str(each >> 20) for each in peaks)]
        print('|', ' | '.join(cells), '|', flush=True)
    return status

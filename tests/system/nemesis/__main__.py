"""The long form of the experiment: `python -m tests.system.nemesis --seconds 600`."""

import argparse
import signal
import sys
import tempfile
from collections import Counter
from pathlib import Path

from tests.system.nemesis.experiment import Experiment


def main() -> int:
    parser = argparse.ArgumentParser(prog='python -m tests.system.nemesis')
    parser.add_argument('--seconds', type=float, default=600.0, help='of faults (default: 600)')
    parser.add_argument('--seed', type=int, default=1)
    parser.add_argument('--keep', type=Path, help='a new directory for data, journals and logs')
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that no frozen process remains
    with tempfile.TemporaryDirectory() as temporary:
        folder = options.keep or Path(temporary, 'run')
        folder.mkdir(parents=True)
        experiment = Experiment(folder.resolve(), options.seed)
        experiment.run(options.seconds)
    calls = [each for each in experiment.activities.values() if each.kind != 'run']
    for kind in sorted({each.kind for each in calls}):
        print(f'{kind:8}', dict(Counter(each.status for each in calls if each.kind == kind)))
    for rule, evidence in experiment.violations[:20]:
        print(f'{rule}: {evidence}')
    runs = len(experiment.activities) - len(calls)
    print(f'{len(calls)} calls, {runs} runs of the job, faults: {dict(experiment.faults)}')
    print(f'violations: {len(experiment.violations)}')
    return int(bool(experiment.violations))


if __name__ == '__main__':
    sys.exit(main())

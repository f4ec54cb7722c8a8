"""Print the breaches that mishaps cause in the examples, and the number and cost of the runs."""

import argparse
import logging
import sys
import time
from pathlib import Path

from tests.integration.examples.mishaps import MISHAPS, list_mishaps
from tests.integration.examples.search import search
from tests.integration.examples.sources import Edition
from tests.integration.examples.trials import list_trials
from tests.support.pages import ROOT

TRIALS = {kind.__name__: kind for kind in list_trials()}

parser = argparse.ArgumentParser(prog='python -m tests.integration.examples', description=__doc__)
parser.add_argument('trials', nargs='*', help=f'default: all, which are {", ".join(TRIALS)}')
parser.add_argument('--mishap', choices=MISHAPS, help='default: all but those that a trial excepts')
parser.add_argument('--root', type=Path, default=ROOT, help='the checkout that has the examples')
parser.add_argument('--seed', type=int, default=1)
parser.add_argument('--thorough', action='store_true', help='let each mishap strike at each await')
arguments = parser.parse_args()
logging.disable(logging.CRITICAL)

total = broken = 0
for name in arguments.trials or TRIALS:
    kind, edition = TRIALS[name], Edition(arguments.root)
    for mishap in [arguments.mishap] if arguments.mishap else list_mishaps(kind):
        start = time.process_time()
        runs = [*search(kind, mishap, edition, seed=arguments.seed, is_thorough=arguments.thorough)]
        breaches = [run for run in runs if run.breach is not None]
        seconds = time.process_time() - start
        print(f'{name}, {mishap}: {len(breaches)} of {len(runs)} runs fail, {seconds:.1f} s')
        for run in breaches:
            print(f'    {run.moment}: {run.breach}')
        total += len(runs)
        broken += len(breaches)
print(f'{broken} of {total} runs fail; {time.process_time():.0f} s of CPU time')
sys.exit(broken > 0)

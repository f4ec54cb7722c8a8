"""`python -m tests.integration.mutants`: run the simulator, or tests, with each mutant."""

import argparse
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from tests.integration.mutants.catalogue import MUTANTS, TESTED
from tests.integration.mutants.mutant import Mutant
from tests.integration.mutants.runner import SimulationResult, run_tests, simulate
from tests.integration.mutants.survivors import HARMLESS, OUT_OF_REACH

ALL = *MUTANTS, *TESTED, *HARMLESS, *OUT_OF_REACH
VERDICTS = {True: 'yes', False: 'no', None: 'unknown: the test is also slow without the mutant'}


def main(arguments: Sequence[str]) -> int:
    """Print a table; return 0 if all mutants are killed, 1 if one survives, 2 for bad input."""
    parser = argparse.ArgumentParser(
        prog='python -m tests.integration.mutants',
        description='Run the simulator with errors in the library, which it must find.',
    )
    parser.add_argument(
        '--only',
        nargs='+',
        metavar='NAME',
        help='only these mutants (default: all that the simulator kills)',
    )
    parser.add_argument('--tests', action='store_true', help='run the test of each mutant instead')
    parser.add_argument('--seeds', type=int, help='maximum number of simulations for each mutant')
    parser.add_argument(
        '--jobs', type=int, default=1, help='number of mutants at a time (default: 1)'
    )
    options = parser.parse_args(arguments)
    by_name = {mutant.name: mutant for mutant in ALL}
    if unknown := sorted({*(options.only or ())} - by_name.keys()):
        parser.error(f'unknown mutants: {", ".join(unknown)}')
    named = [by_name[name] for name in options.only or ()]
    if options.tests:
        return show_tests(named or [mutant for mutant in ALL if mutant.killed_by[0]])
    if options.seeds is None and (left := [item.name for item in named if not item.seeds]):
        parser.error(
            f'a test kills {", ".join(left)}, not the simulator: '
            'add --tests, or --seeds to simulate all the same'
        )
    return show(named or MUTANTS, options.seeds, options.jobs)


def show(mutants: Sequence[Mutant], seeds: int | None = None, jobs: int = 1) -> int:
    """Run the simulator with each mutant, then without any; print the results."""
    print('| mutant | what is broken | killed within | at seed | by | seconds |')
    print('|---|---|---:|---:|---|---:|')
    survivors, is_broken = [], False
    killing: dict[str, set[int]] = {}  # by `Mutant.scenario`
    with ThreadPoolExecutor(jobs) as pool:
        results = pool.map(lambda mutant: simulate(mutant, range(seeds or mutant.seeds)), mutants)
        for mutant, result in zip(mutants, results, strict=True):
            _print(mutant.name, mutant.rule, result)
            if result.seed is None:
                survivors.append(mutant.name)
            else:
                killing.setdefault(mutant.scenario, set()).add(result.seed)
    for scenario, found in killing.items():  # the library itself must pass with these seeds
        control = simulate(None, sorted(found), scenario=scenario)
        _print('(none)', '', control)
        if control.seed is not None:
            is_broken = True
            print(f'broken without any mutant: {control.invariant}: {control.text}')
    return _sum_up(mutants, survivors) or int(is_broken)


def show_tests(mutants: Sequence[Mutant]) -> int:
    """Run the `killed_by` test of each mutant with it; print the results."""
    print('| mutant | what is broken | test | killed |')
    print('|---|---|---|---|')
    survivors = []
    for mutant, is_killed in run_tests(mutants):
        columns = mutant.name, mutant.rule, mutant.killed_by[1], VERDICTS[is_killed]
        print('|', ' | '.join(columns), '|', flush=True)
        if not is_killed:
            survivors.append(mutant.name)
    return _sum_up(mutants, survivors)


def _sum_up(mutants: Sequence[Mutant], survivors: Sequence[str]) -> int:
    if survivors:
        print(f'{len(mutants)} mutants; these survived: {", ".join(survivors)}')
        return 1
    print(f'{len(mutants)} mutants, all killed')
    return 0


def _print(name: str, rule: str, result: SimulationResult) -> None:
    seed = '-' if result.seed is None else result.seed
    columns = name, rule, result.seeds, seed, result.invariant, f'{result.wall:.1f}'
    print('|', ' | '.join(map(str, columns)), '|', flush=True)


if __name__ == '__main__':
    sys.exit(main(sys.argv[1:]))

"""The command line of the soak test: `python -m tests.soak`."""

import argparse
import gc
import logging
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from consensual._host.durations import parse_duration
from consensual._host.shell import quote_path
from tests.soak.cluster import Report, draw_plan, run_plan, with_lasting_faults, with_moves
from tests.soak.deployment import run_deployment, run_store
from tests.soak.pipelines import run_pipeline
from tests.soak.plain_processors import run_plain_processors
from tests.soak.stale_peers import run_stale_peers
from tests.soak.timeouts import run_timeouts
from tests.support.sleepers import checking_sleepers

PROGRESS_INTERVAL = 5.0
"""Seconds of real time between two progress messages."""

EXTRA_EVERY = 4
"""One of so many seeds also has lasting faults, or with `--clients`, a pipeline and a store."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the soak test, and return its exit status.

    The status is 0 if all checks passed, 1 if a check found a violation, and 130 after Ctrl-C. With
    invalid arguments, argparse exits with 2. An exception of a simulation is raised again.
    """
    parser = argparse.ArgumentParser(
        prog='python -m tests.soak',
        usage='%(prog)s [options]',  # Python 3.11 puts all exclusive options on one line
        description='Run one simulation per seed: a cluster of three or five nodes in virtual '
        'time, with clients, random faults and membership changes. Check all invariants after each '
        'step, and each history for linearizability. Stop at the first simulation with a '
        'violation, save its trace, and print the command that repeats it.',
    )
    parser.add_argument(
        '--seeds', type=_positive(int), default=60, help='number of simulations (default: 60)'
    )
    parser.add_argument(
        '--seconds',
        type=_positive(_parse_seconds),
        default=20.0,
        metavar='DURATION',
        help='how long each simulation injects faults, in virtual time, such as 5m (default: 20s)',
    )
    parser.add_argument(
        '--from-seed', type=int, default=0, metavar='SEED', help='first seed (default: 0)'
    )
    parser.add_argument(
        '--traces',
        type=Path,
        default=Path(),
        metavar='DIRECTORY',
        help='directory in which to save the trace of a violation (default: the current directory)',
    )
    scenario = parser.add_mutually_exclusive_group()
    scenario.add_argument(
        '--replicas',
        action='store_const',
        dest='scenario',
        const='replicas',
        help='add replicas that join, fail, lose their disks, and are promoted and demoted',
    )
    scenario.add_argument(
        '--lasting',
        action='store_const',
        dest='scenario',
        const='lasting',
        help=f'like --replicas, but every seed (rather than one in {EXTRA_EVERY}) streams its '
        'snapshots through SQLite and must make progress while a minority stays down, '
        'isolated or stuck',
    )
    scenario.add_argument(
        '--addresses',
        action='store_const',
        dest='scenario',
        const='addresses',
        help='like --replicas, but nodes also restart with new URLs; their old URLs may or may not '
        'keep working',
    )
    scenario.add_argument(
        '--clients',
        action='store_const',
        dest='scenario',
        const='clients',
        help='simulate a deployment instead: real clients, collections, locks and jobs, whose '
        'callers retry, are cancelled and fail (requires the "http" extra)',
    )
    scenario.add_argument(
        '--pipelines',
        action='store_const',
        dest='scenario',
        const='pipelines',
        help=f'run only a scenario that --clients adds to one seed in {EXTRA_EVERY}: producers '
        'overload a pipeline of tiny queues, which must drain afterwards',
    )
    scenario.add_argument(
        '--store',
        action='store_const',
        dest='scenario',
        const='store',
        help='test only the key-value store, with clients that are killed while they hold or wait '
        'for locks; --clients includes this scenario',
    )
    scenario.add_argument(
        '--joins',
        action='store_const',
        dest='scenario',
        const='joins',
        help='simulate nodes with plain processors instead; their joins are interrupted, then '
        'retried without a reset',
    )
    scenario.add_argument(
        '--peers',
        action='store_const',
        dest='scenario',
        const='peers',
        help='simulate nodes that join by their lists of peers instead; members are replaced and '
        'lose their disks, while those lists go stale',
    )
    scenario.add_argument(
        '--timeouts',
        action='store_const',
        dest='scenario',
        const='timeouts',
        help='shorten library and operator timeouts so that faults outlast them, and send large '
        'commands over slow links',
    )
    options = parser.parse_args(arguments)
    if not options.traces.is_dir():
        parser.error(f'--traces: {options.traces} is not a directory')
    return _run_soak(
        options.from_seed,
        options.seeds,
        options.seconds,
        options.traces,
        options.scenario,
    )


def _parse_seconds(text: str) -> float:
    try:
        return parse_duration(text)
    except ValueError as error:  # argparse would hide its advice
        raise argparse.ArgumentTypeError(str(error)) from None


def _positive(kind: Callable[[str], float]) -> Callable[[str], float]:
    """Return a function that converts an argument to a positive `int` or `float`."""

    def parse(text: str) -> float:
        number = kind(text)
        if not 0 < number < float('inf'):
            raise argparse.ArgumentTypeError(f'{text} is not a positive number')
        return number

    # argparse shows this name for text that is not a number: "invalid positive int value: 'x'".
    parse.__name__ = f'positive {kind.__name__}'
    return parse


def _has_extra(seed: int) -> bool:
    return (seed + 1) % EXTRA_EVERY == 0


@checking_sleepers()
def _run_seed(
    seed: int, seconds: float, trace: Path | None = None, *, scenario: str | None
) -> Report:
    """Simulate a seed. If a path is given, save the trace of its last simulation."""
    if scenario == 'pipelines':
        return run_pipeline(seed, seconds, trace)
    if scenario == 'store':
        return run_store(seed, seconds, trace)
    if scenario == 'joins':
        return run_plain_processors(seed, seconds, trace)
    if scenario == 'peers':
        return run_stale_peers(seed, seconds, trace)
    if scenario == 'timeouts':
        return run_timeouts(seed, seconds, trace)
    if scenario != 'clients':
        return _run_cluster(seed, seconds, trace, scenario=scenario)
    report = run_deployment(seed, seconds, trace)
    for run_extra in run_pipeline, run_store:
        if _has_extra(seed) and not report.broken:
            report.add(run_extra(seed, seconds, trace))
            report.seeds = 1
    return report


def _run_cluster(
    seed: int, seconds: float, trace: Path | None = None, *, scenario: str | None
) -> Report:
    """Simulate the plan of a seed. Save its trace if a path is given."""
    plan = draw_plan(seed, seconds, has_replicas=scenario in ('replicas', 'lasting', 'addresses'))
    if scenario == 'addresses':
        plan = with_moves(plan)
    if scenario == 'lasting' or _has_extra(seed):
        plan = with_lasting_faults(plan)
    if trace is None:
        return run_plan(plan)
    simulation = plan.simulate(is_traced=True)
    report = run_plan(plan, simulation=simulation)
    simulation.save_trace(trace)
    return report


def _run_soak(
    first: int, count: int, seconds: float, trace_directory: Path, scenario: str | None
) -> int:
    """Run `count` simulations from the seed `first` on, print the results, return the status."""
    run = partial(_run_seed, scenario=scenario)
    options = f'--seconds {seconds:.10g}'
    if scenario is not None:
        options += f' --{scenario}'
    total = Report()
    start = time.perf_counter()
    last_progress = start
    seed = first
    try:
        for seed in range(first, first + count):
            report = run(seed, seconds)
            total.add(report)
            if report.broken:
                print(total, *total.broken, sep='\n')
                # Repeat the simulation for a trace. The first run did not record one, to be faster.
                path = trace_directory / f'soak-{seed}.trace'
                run(seed, seconds, path)
                print(f'violations: {len(total.broken)}')
                print(f'to see the trace: python -m consensual replay {quote_path(path)}')
                print(f'to repeat it: {_soak_command(seed, 1, options)}')
                return 1
            if time.perf_counter() > last_progress + PROGRESS_INTERVAL:
                last_progress = time.perf_counter()
                print(f'… {seed + 1 - first} of {count}: {total}', file=sys.stderr, flush=True)
    except KeyboardInterrupt:
        remaining = first + count - seed
        print(f'{total}\nto continue: {_soak_command(seed, remaining, options)}', flush=True)
        return 130  # as a shell reports a process that SIGINT has ended
    except Exception:
        print(f'seed {seed} crashed; to repeat it: {_soak_command(seed, 1, options)}', flush=True)
        raise
    elapsed = time.perf_counter() - start
    print(total)
    print(f'{total.node_seconds / elapsed:.0f} node-seconds per second of real time')
    print('violations: 0')
    return 0


def _soak_command(seed: int, seeds: int, options: str) -> str:
    """Return the command that runs `seeds` simulations, the first one with the seed `seed`."""
    return f'python -m tests.soak --from-seed {seed} --seeds {seeds} {options}'


if __name__ == '__main__':
    # A simulation creates many objects, but few reference cycles for the garbage collector to free.
    # With fewer collections, a simulation takes 0.83 times as long.
    gc.set_threshold(200_000, 50, 1_000)
    # With --clients, callers log each lost lease and failed job. `logging.disable` would also hide
    # the errors of the nodes from the checker.
    logging.getLogger().setLevel(logging.CRITICAL)
    sys.exit(main())

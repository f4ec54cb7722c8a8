"""`python -m tests.system.network.steady_load --minutes 30`: run the load, and print the findings.

It needs root and iproute2. If the machine has other work, put `nice -n -20` before the command.
"""
# ruff: noqa: T201

import argparse
import asyncio
import os
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from tests.system.network import namespaces
from tests.system.network.steady_load.findings import WARM_UP, Findings
from tests.system.network.steady_load.running import run

SHOWN_PAUSES = 5


def main(arguments: Sequence[str]) -> int:
    """Print a line for each minute, then tables; return 0 if everything is as it must be."""
    parser = argparse.ArgumentParser(prog='python -m tests.system.network.steady_load')
    parser.add_argument('--minutes', type=float, default=30, help='how long the load lasts (30)')
    parser.add_argument('--logs', type=Path, help='a folder for what the programs have printed')
    options = parser.parse_args(arguments)
    if reason := namespaces.reason_to_skip():
        print(reason)
        return 2
    with tempfile.TemporaryDirectory() as folder:
        running = run(Path(folder), 60 * options.minutes, print_minute, options.logs)
        findings = asyncio.run(running)
    print_summary(findings)
    faults = [*findings.faults()]
    print('\nfaults:', *faults or ['none'], sep='\n')
    return 1 if faults else 0


def print_minute(findings: Findings, minute: int) -> None:
    written = sum(map(len, findings.written.values()))
    pause = max((each.duration for each in findings.pauses), default=0.0)
    usages = ' | '.join(map(str, findings.usages[minute].values()))
    load = os.getloadavg()[0]
    print(
        f'{minute:3} min  {written:7} written  longest pause {pause:.1f} s  {usages}  '
        f'load {load:.1f}',
        flush=True,
    )


def print_summary(findings: Findings) -> None:
    """Print what a reader wants to know about the whole time."""
    offset = time.time() - time.monotonic()
    print('\n            written  unknown')
    for kind in sorted({kind for kind, _ in findings.written}):
        written = sum(len(each) for (found, _), each in findings.written.items() if found == kind)
        print(f'{kind:10} {written:8} {findings.unknown[kind]:8}')
    lost, repeated = (sum(map(len, each.values())) for each in (findings.lost, findings.repeated))
    print(f'acknowledged writes that were lost: {lost}, applied twice: {repeated}')
    print('\nthe longest pauses of each kind of writes')
    for kind in sorted({kind for kind, _ in findings.written}):
        pauses = [pause for pause in findings.pauses if pause.kind == kind]
        pauses.sort(key=lambda pause: pause.duration, reverse=True)
        for pause in pauses[:SHOWN_PAUSES]:
            begun = time.strftime('%H:%M:%S', time.localtime(pause.begun + offset))
            cause = findings.cause(pause) or 'no known cause'
            print(
                f'{kind:10} {pause.duration:4.1f} s, at {begun}, '
                f'load {pause.load:4.1f}, {pause.writer}: {cause}'
            )
    print(f'first write of a new client: {findings.longest_start:.1f} s at most')
    print('\nturns of each lock')
    for lock, turns in findings.turns.items():
        counts = ', '.join(f'{host}: {number}' for host, number in sorted(turns.items()))
        print(f'{lock:10} {counts}; longest wait {findings.longest_wait[lock]:.1f} s')
    print('\nwhat the programs with nodes use')
    for minute in sorted({*findings.usages} & {WARM_UP, max(findings.usages, default=0)}):
        for host, usage in findings.usages[minute].items():
            print(f'{host} after {minute} min: {usage}')
    print('\nwhat happened')
    for text, number in Counter(event.text for event in findings.events).items():
        print(f'{number:3} x {text}')


if __name__ == '__main__':
    sys.exit(main(sys.argv[1:]))

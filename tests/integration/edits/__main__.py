"""Roll out every cell of the matrix. Print the cells that fail, and the counts."""

# ruff: noqa: T201 - a program that prints
import logging
import sys
from argparse import ArgumentParser
from collections import Counter
from itertools import groupby

from tests.integration.edits.matrix import ROWS, cells_of, find_rule, promised_cells
from tests.integration.edits.rollout import roll_out


def judge(edit, kind, cells):
    """Yield each cell with its outcome. Cells that fail together are tried in smaller groups."""
    try:
        outcome = roll_out(edit, kind, cells)
    except Exception as error:  # noqa: BLE001 - the outcome
        outcome = f'failed: {error!r:.300}'
    groups = [[*group] for _, group in groupby(cells, key=lambda cell: cell[0])]
    if outcome == 'agreed' or len(cells) == 1 or (outcome == 'refused' and len(groups) == 1):
        yield from ((cell, outcome) for cell in cells)
        return
    middle = sum(map(len, groups[: len(groups) // 2])) or len(cells) // 2
    yield from judge(edit, kind, cells[:middle])
    yield from judge(edit, kind, cells[middle:])


def main():
    parser = ArgumentParser(prog='python -m tests.integration.edits', description=__doc__)
    parser.add_argument('edits', nargs='*', help='their names in catalogue.py; default: all')
    parser.add_argument('--excluded', action='store_true', help='also run what the manual excludes')
    options = parser.parse_args()
    logging.disable()
    counts = Counter()
    for edit, kind in ROWS:
        if options.edits and edit not in options.edits:
            continue
        promised = promised_cells(edit, kind)
        excluded = [cell for cell in cells_of(kind) if options.excluded and cell not in promised]
        for cells in filter(None, [promised, excluded]):
            for (place, origin), outcome in judge(edit, kind, cells):
                rule = find_rule(edit, kind, place, origin) or 'promised'
                counts[rule, outcome.partition(':')[0]] += 1
                if outcome.startswith('failed'):
                    print(rule, edit, kind, place.__name__, origin, outcome, sep=' | ', flush=True)
    for (rule, outcome), number in sorted(counts.items()):
        print(f'{number:5} {outcome:8} {rule}')
    return not counts or counts['promised', 'failed'] > 0


if __name__ == '__main__':
    sys.exit(main())

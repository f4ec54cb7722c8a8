"""Draws peers.svg from the tables of results.md: `python -m benchmarks.plot`.

A panel has every row that was measured for its load, so no faster peer is left out.
"""

import re
from collections.abc import Iterator
from html import escape
from pathlib import Path
from typing import NamedTuple

RESULTS = Path(__file__).with_name('results.md')
PICTURE = Path(__file__).with_name('peers.svg')

LOADS = '1 writer', '256 writers', '256 linearizable readers'
FAILOVERS = {
    'from killing the leader to the next write, s': 'killed process',
    'from freezing the leader to the next write, s': 'silent host',
}
JOBS = 'empty jobs per second'
WHOLE_JOBS = 'whole jobs per second'
OURS = 'serve', 'Cluster', 'consensual'

WIDTH, LABEL_WIDTH, BAR_WIDTH, LINE = 500, 275, 160, 18
"""Pixels of a panel, of its labels, of its longest bar, and of one row."""

Row = dict[str, str]


class Panel(NamedTuple):
    """A bar chart. cells: by label, each beginning with its median."""

    title: str
    cells: dict[str, str]


def read_tables(page: str) -> Iterator[list[Row]]:
    """Yield each Markdown table as rows, whose keys are the headings."""
    for table in re.findall(r'(?:^\|.*\n)+', page.replace('`', ''), re.MULTILINE):
        lines = (line.split('|')[1:-1] for line in table.splitlines())
        headings, _, *rows = ([cell.strip() for cell in line] for line in lines)
        yield [dict(zip(headings, row, strict=True)) for row in rows]


def find_panels(page: str) -> Iterator[Panel]:
    """Yield the comparisons of the benchmarks `network` and `queue`."""
    for rows in read_tables(page):
        headings = [*rows[0]]
        if headings[0] == 'load':
            for load in LOADS:
                measured = [row for row in rows if row['load'] == load]
                cells = {f'{row["system"]}, {row["caller"]}': row['per second'] for row in measured}
                if cells:
                    yield Panel(f'Calls per second, {load}', cells)
        elif headings[-1] in FAILOVERS:
            for fault in headings[1:]:
                cells = {row['system']: row[fault] for row in rows}
                yield Panel(
                    f'Seconds for a failover, {FAILOVERS[fault]} (shorter is better)', cells
                )
        elif headings[0] in (JOBS, WHOLE_JOBS):
            title, *loads = headings
            for load in loads:
                cells = {row[title]: row[load] for row in rows}
                yield Panel(f'{title.capitalize()}, {load}', cells)


def draw_panel(panel: Panel, left: int, top: int) -> Iterator[str]:
    """Yield the elements of a panel. Its scale is linear, and starts at zero."""
    medians = {label: cell.split()[0] for label, cell in panel.cells.items()}
    values = {label: float(text.replace(',', '')) for label, text in medians.items()}
    axis = left + LABEL_WIDTH
    yield f'<text x="{left + 10}" y="{top}" font-weight="bold">{escape(panel.title)}</text>'
    for number, (label, value) in enumerate(values.items(), 1):
        y, length = top + number * LINE, round(BAR_WIDTH * value / max(values.values()))
        colour = '#2f6f9f' if label.startswith(OURS) else '#a9afb7'
        yield f'<text x="{axis - 6}" y="{y}" text-anchor="end">{escape(label)}</text>'
        yield f'<rect x="{axis}" y="{y - 11}" width="{length}" height="13" fill="{colour}"/>'
        yield f'<text x="{axis + length + 6}" y="{y}">{medians[label]}</text>'


def draw(page: str) -> str:
    """Return the picture as SVG, with two panels side by side."""
    panels, elements, top = [*find_panels(page)], [], 2 * LINE
    for first in range(0, len(panels), 2):
        pair = panels[first : first + 2]
        for column, panel in enumerate(pair):
            elements += draw_panel(panel, column * WIDTH, top)
        top += LINE * (2 + max(len(panel.cells) for panel in pair))
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {2 * WIDTH} {top}" '
        'font-family="sans-serif" font-size="12" role="img">\n'
        '<title>consensual, in blue, beside its peers</title>\n'
        '<rect width="100%" height="100%" fill="#ffffff"/>'
    )
    return '\n'.join([head, *elements, '</svg>\n'])


if __name__ == '__main__':
    PICTURE.write_text(draw(RESULTS.read_text(encoding='utf-8')), encoding='utf-8')

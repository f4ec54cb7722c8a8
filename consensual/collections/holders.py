"""Shows operators who holds the jobs and permits of a collection. No command may depend on it."""

from collections.abc import Sequence

from consensual import Table
from consensual.objects.overview import find_process
from consensual.raft.overview import format_age

__all__ = ['MAX_ROWS', 'find_process', 'format_age', 'make_title', 'tabulate']

MAX_ROWS = 20
"""The number of rows that a `Table` shows."""


def make_title(subject: str, count: int) -> str:
    """Return a table's title. If not all `count` rows fit, the title says how many are shown."""
    return subject if count <= MAX_ROWS else f'{subject} ({MAX_ROWS} of {count})'


def tabulate(subject: str, count: int, rows: Sequence[dict[str, object]]) -> Table:
    """Return a table with the first of `count` rows, without the columns that are empty."""
    columns = [name for name in rows[0] if any(row[name] != '' for row in rows)]
    cells = [[row[name] for name in columns] for row in rows]
    return Table(make_title(subject, count), columns, cells)

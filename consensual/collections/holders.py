"""Shows operators who holds the jobs and permits of a collection. No command may depend on it."""

from collections.abc import Sequence

from consensual import Table
from consensual.objects.overview import find_path, find_process
from consensual.raft.overview import Rows, format_age, format_command, list_some

__all__ = ['Rows', 'find_path', 'find_process', 'format_age', 'format_command', 'list_some']

MAX_ROWS = 20
"""The number of rows that a `Table` shows."""


def tabulate(subject: str, count: int, rows: Sequence[dict[str, object]]) -> Table:
    """Return a table with the first of `count` rows, without the columns that are empty."""
    columns = [name for name in rows[0] if any(row[name] != '' for row in rows)]
    cells = [[row[name] for name in columns] for row in rows]
    title = subject if count <= len(rows) else f'{subject} ({len(rows)} of {count:,})'
    return Table(title, columns, cells)

"""The live view of the demo in a terminal: events scroll by above a table of the nodes.

Needs rich.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from rich.console import Console, Group
from rich.live import Live
from rich.padding import Padding
from rich.progress_bar import ProgressBar
from rich.table import Table
from rich.text import Text

from consensual.cli.demo.cluster import ToyNode
from consensual.cli.demo.scenario import Demo

UPDATE_INTERVAL = 0.1
"""Seconds between two updates of the table."""

ROLES = {
    'leader': ('★ leader', 'bold green'),
    'follower': ('  follower', ''),
    'candidate': ('? candidate', 'yellow'),
    'pre_candidate': ('? pre-candidate', 'yellow'),
    'detached': ('  detached', 'dim'),
}
"""Text and style of each role."""

TABLE_WIDTH = 78
"""Width of the table of nodes, in characters."""


class LiveView:
    """Shows a run of the demo on a console."""

    def __init__(self, console: Console) -> None:
        self._console = console

    @asynccontextmanager
    async def show(self, demo: Demo) -> AsyncIterator[Callable[[str], None]]:
        """Update the table until the context ends; yield a function that prints a line above it."""
        with Live(picture(demo), console=self._console, auto_refresh=False) as live:
            updates = asyncio.create_task(self._keep_updating(live, demo))
            try:
                yield lambda text: live.console.print(text, highlight=False, markup=False)
            finally:
                updates.cancel()
                await asyncio.gather(updates, return_exceptions=True)
                live.update(picture(demo), refresh=True)  # show the final state

    async def _keep_updating(self, live: Live, demo: Demo) -> None:
        while True:
            live.update(picture(demo), refresh=True)
            await asyncio.sleep(UPDATE_INTERVAL)


def picture(demo: Demo) -> Padding:
    """Return the table of the nodes and the progress bar, with their current values."""
    table = Table(width=TABLE_WIDTH, box=None, pad_edge=False, header_style='dim')
    table.add_column('node', ratio=3)
    table.add_column('role', ratio=3)
    for name in ('term', 'commit', 'applied', 'lag'):
        table.add_column(name, justify='right', ratio=2)
    table.add_column('', ratio=2)
    latest = demo.cluster.latest_status()
    committed = latest.commit_index if latest is not None else 0
    for toy in demo.cluster.nodes.values():
        table.add_row(*_row(demo, toy, committed))

    done = len(demo.acknowledged)
    total = len(demo.lines)
    progress = Table.grid(padding=(0, 2), pad_edge=False)
    progress.add_row(
        ProgressBar(total=total, completed=done, width=48),
        Text(f'{done} of {total} lines'),
    )
    return Padding(Group(table, Padding(progress, (1, 0, 0, 0))), (1, 0))


def _row(demo: Demo, toy: ToyNode, committed: int) -> tuple[Text, ...]:
    status = toy.status
    if status is None:
        return Text(toy.name), Text('  down', 'bold red')
    role, style = ROLES[status.role]
    is_cut_off = toy.name in demo.cluster.network.isolated
    # Committed entries that the node has not applied. A detached node does not receive any.
    lag = committed - status.applied_index if status.role != 'detached' else 0
    return (
        Text(toy.name),
        Text(role, style),
        Text(str(status.term)),
        Text(str(status.commit_index)),
        Text(str(status.applied_index)),
        Text(str(lag) if lag else '', 'yellow'),
        Text('cut off' if is_cut_off else '', 'bold red'),
    )

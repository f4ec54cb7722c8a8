"""The live view of the demo on a terminal: a table of the nodes, and a progress bar."""

import io

from rich.console import Console

from consensual.cli.demo.live import LiveView, picture
from consensual.cli.demo.scenario import Demo
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


def lines_of(demo: Demo) -> list[str]:
    """Return the lines of the live view, without blank ones."""
    console = Console(file=io.StringIO(), width=100, record=True)
    console.print(picture(demo))
    return [line.rstrip() for line in console.export_text().splitlines() if line.strip()]


async def test_live_view_shows_role_term_indexes_and_progress() -> None:
    """The column `lag` is empty, because no node lags behind."""
    demo = Demo(['one', 'two', 'three', 'four'], size=3)
    await demo.assemble()
    await demo.write(3)  # the first three lines
    await demo.settle()
    header, first, *_, last, progress = lines_of(demo)
    index = str((await demo.cluster.next_leader()).node.status.commit_index)
    assert header.split() == ['node', 'role', 'term', 'commit', 'applied', 'lag']
    assert first.split() == ['S1', '★', 'leader', '1', index, index]
    assert last.split() == ['S3', 'follower', '1', index, index]
    assert progress.endswith('3 of 4 lines')
    await demo.cluster.close()


async def test_live_view_shows_the_lag_of_an_isolated_node() -> None:
    """The lag is the number of committed entries that the node has not applied."""
    demo = Demo(['one', 'two'], size=3)
    await demo.assemble()
    await demo.settle()
    follower = demo.cluster.nodes['S3']
    demo.cluster.network.isolated.add(follower.name)
    demo.write_targets.remove(follower)
    await demo.write(2)
    status = follower.node.status
    lag = (await demo.cluster.next_leader()).node.status.commit_index - status.applied_index
    assert lag >= 2
    row = next(line for line in lines_of(demo) if line.startswith(follower.name))
    assert row.split()[-3:] == [str(lag), 'cut', 'off']
    await demo.cluster.close()


async def test_live_view_shows_a_killed_node_as_down() -> None:
    demo = Demo(['one'], size=3)
    await demo.assemble()
    demo.cluster.nodes['S2'].kill()
    assert ['S2', 'down'] in [line.split() for line in lines_of(demo)]
    await demo.cluster.close()


async def test_printed_lines_appear_above_the_live_view() -> None:
    """`[bold]` is printed unchanged, although `rich` uses it as markup."""
    output = io.StringIO()
    console = Console(file=output, width=100, force_terminal=True, color_system=None)
    demo = Demo(['one'], size=3)
    async with LiveView(console).show(demo) as print_line:
        print_line('a line with [bold]')
    text = output.getvalue()
    assert 'a line with [bold]' in text
    assert text.rindex('0 of 1 lines') > text.index('a line with [bold]')

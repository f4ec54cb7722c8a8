"""No acknowledged command is lost by `kill -9` at random moments (docs/design.md §4, Storage)."""

import asyncio
import sys
from pathlib import Path
from random import Random

import pytest

from tests.system.crashes.__main__ import main
from tests.system.crashes.killing import (
    MOMENTS,
    Broken,
    Moment,
    Summary,
    draw_moments,
    kill_repeatedly,
)

pytestmark = pytest.mark.skipif(sys.platform == 'win32', reason='there is no SIGKILL')


@pytest.mark.parametrize(
    'kills',
    [5, pytest.param(20, marks=pytest.mark.more), pytest.param(200, marks=pytest.mark.long)],
)
def test_acknowledged_commands_survive_sigkill(tmp_path: Path, kills: int) -> None:
    """Each node applies them exactly once. The cluster uses the same files after each kill."""

    def has_done_enough(summary: Summary) -> bool:
        return summary.compacted > 0 and len(summary.judge.acknowledged) > 10 * kills

    moments = draw_moments(Random(1), kills)
    summary = asyncio.run(kill_repeatedly(tmp_path, moments, until=has_done_enough))
    assert len(summary.kills) == kills
    assert {kill.moment.since for kill in summary.kills} == {*MOMENTS}
    assert summary.judge.acknowledged <= summary.judge.seen
    assert has_done_enough(summary)


@pytest.mark.more
def test_creation_of_a_cluster_can_be_resumed_after_a_kill(tmp_path: Path) -> None:
    """A process is killed while it creates the cluster. The next process uses the same files."""
    random = Random(2)
    moments = [Moment('begun', random.uniform(0.0, 0.1)) for _ in range(6)]
    summary = asyncio.run(
        kill_repeatedly(tmp_path, moments, until=lambda summary: summary.judge.acknowledged)
    )
    assert summary.judge.acknowledged


@pytest.mark.more
def test_storage_that_reports_writes_too_early_is_found(tmp_path: Path) -> None:
    """This shows that the tests above can fail. This storage loses acknowledged commands.

    The process may also exit because a node notices that its data are out of date.
    """
    moments = [Moment('ready', 0.5)] * 3
    with pytest.raises(Broken, match=r'were acknowledged, but are not applied|exited with status'):
        asyncio.run(kill_repeatedly(tmp_path, moments, storage='premature', until=lambda _: False))


@pytest.mark.more
def test_command_line_prints_a_line_for_each_kill(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(['--kills', '2', '--seed', '3']) == 0
    first, second, last = capsys.readouterr().out.splitlines()
    assert first.startswith('kill   1 ')
    assert second.startswith('kill   2 ')
    assert last.startswith('2 kills (')

"""freezegun replaces `date` and `datetime` for a while. Afterwards, dates must work as before."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.pages import environment

pytestmark = pytest.mark.more

PROGRAM = """
import sys
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from datetime import date, datetime
from zoneinfo import ZoneInfo

from freezegun import freeze_time

Date, Datetime = (date,), (datetime,)  # freezegun does not look into tuples


def frozen_in(step):
    return freeze_time('2030-01-01') if step in sys.argv else nullcontext()


with frozen_in('import'):
    from consensual import command
    from consensual.testing import Simulation, settle


@dataclass
class Diary:
    moments: list[datetime] = field(default_factory=list)
    days: dict[str, date] = field(default_factory=dict)
    first_day: date = date(2020, 1, 1)

    @command
    def note(self, moment: datetime, day: date) -> datetime:
        self.moments.append(moment)
        self.days['last'] = day
        return moment


def note(simulation, zone=None):
    moment = datetime(2030, 1, 2, tzinfo=zone)
    node = simulation['n1']
    result = node.call(node.machine.note(moment, date(2030, 1, 2))).result()
    assert (type(result), result) == (Datetime[0], moment)


if 'start' in sys.argv:
    with frozen_in('start'), Simulation(Diary) as simulation:
        simulation.start_cluster(1)
        with suppress(Exception):  # a frozen date is refused
            note(simulation)

with Simulation(Diary, snapshot_every=1) as simulation:
    simulation.start_cluster(1)
    with frozen_in('call'), suppress(Exception):
        note(simulation)
    note(simulation)
    note(simulation, ZoneInfo('Europe/Berlin'))
    simulation['n1'].restart()
    settle(simulation)
    diary = simulation['n1'].machine
    assert {*map(type, diary.moments)} == {*Datetime}
    assert type(diary.days['last']) is Date[0]
"""


@pytest.mark.parametrize('header', ['', 'from __future__ import annotations'])
@pytest.mark.parametrize('step', ['import', 'start', 'call'])
def test_dates_work_after_a_freeze_around_the_first(step: str, header: str, tmp_path: Path) -> None:
    """Each case needs a new process, because the library analyses a type only once."""
    path = tmp_path / 'diary.py'
    path.write_text(header + PROGRAM, encoding='utf-8')
    done = subprocess.run(
        [sys.executable, path, step], env=environment(), capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr

"""A node notices an edit, and nothing else, by the record that another release has stored."""

import os
import subprocess
import sys

import pytest

from tests.support.history import previous_release
from tests.support.processes.releases import PRESENT, code_of

SHOP = """
import os, sys
from dataclasses import dataclass, field

from consensual import BlockingCluster, command
from consensual.collections import Queue
from prices import RATE

class Orders(Queue[int]):  # a release may add commands to it
    pass

@dataclass
class Shop:
    fees: int = 0
    orders: Orders = field(default_factory=Orders)
    padding: str = 'x' * 600_000  # too large for an automatic snapshot

    @command
    def pay(self) -> int:
        self.fees += RATE
        return self.fees

url = 'memory://a'
with BlockingCluster(url, peers=[url], state=Shop(), data='../data', hold=True) as cluster:
    print(cluster.object().pay(), flush=True)
    os._exit(0)
"""


def pay(root, code, rate, directory='first'):
    folder = root / directory
    folder.mkdir(exist_ok=True)
    (folder / 'shop.py').write_text(SHOP)
    (folder / 'prices.py').write_text(f'RATE = {rate}')
    command = [sys.executable, '-B', 'shop.py']
    options = {'cwd': folder, 'env': os.environ | code | {'PYTHONSAFEPATH': ''}, 'timeout': 240}
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    return 'refused' if 'ProgramOutdated' in done.stderr else done.stdout.strip() or done.stderr


@pytest.mark.parametrize(
    ('release', 'directory'),
    [
        *(pytest.param('0.24', it, marks=pytest.mark.long) for it in ('first', 'second')),
        (previous_release(), 'second'),
    ],
)
@pytest.mark.parametrize(('rate', 'expected'), [(1, '2'), (5, 'refused')])
def test_upgrade_after_a_kill_serves_only_without_an_edit(
    tmp_path, release, directory, rate, expected
):
    """The record of 0.24 has another form, which includes the paths of the files."""
    assert pay(tmp_path, code_of(release), 1) == '1'
    assert pay(tmp_path, PRESENT, rate, directory) == expected


def test_rollback_after_a_kill_serves_without_an_edit(tmp_path):
    previous = code_of(previous_release())
    totals = [pay(tmp_path, code, 1) for code in (previous, PRESENT, previous)]
    assert totals == ['1', '2', '3']


def test_rollback_after_a_kill_is_refused_with_an_edit(tmp_path):
    previous = code_of(previous_release())
    assert pay(tmp_path, previous, 5) == '5'  # a new cluster would activate this release's protocol
    assert pay(tmp_path, PRESENT, 5) == '10'
    assert pay(tmp_path, previous, 1) == 'refused'

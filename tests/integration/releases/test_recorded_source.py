"""This release and 0.24 each notice an edit by the record that the other has stored."""

import os
import subprocess
import sys

import pytest

from tests.support.processes.releases import PRESENT, code_of

SHOP = """
import os, sys
from dataclasses import dataclass

from consensual import BlockingCluster, command, query
from prices import RATE

@dataclass
class Shop:
    fees: int = 0
    padding: str = 'x' * 600_000  # too large for an automatic snapshot

    @command
    def pay(self) -> int:
        self.fees += RATE
        return self.fees

with BlockingCluster('memory://a', peers=['memory://a'], state=Shop(), data='../data') as cluster:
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


@pytest.mark.parametrize('directory', ['first', 'second'])
@pytest.mark.parametrize(('rate', 'expected'), [(1, '2'), (5, 'refused')])
def test_upgrade_after_a_kill_serves_only_without_an_edit(tmp_path, rate, expected, directory):
    assert pay(tmp_path, code_of('0.24'), 1) == '1'
    assert pay(tmp_path, PRESENT, rate, directory) == expected


def test_rollback_after_a_kill_serves_without_an_edit(tmp_path):
    totals = [pay(tmp_path, code, 1) for code in (code_of('0.24'), PRESENT, code_of('0.24'))]
    assert totals == ['1', '2', '3']


def test_rollback_after_a_kill_is_refused_with_an_edit(tmp_path):
    assert pay(tmp_path, PRESENT, 5) == '5'
    assert pay(tmp_path, code_of('0.24'), 1) == 'refused'

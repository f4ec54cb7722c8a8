"""The record of an application's files that release 0.24 has stored still shows an edit."""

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

with BlockingCluster('memory://a', peers=['memory://a'], state=Shop(), data='data') as cluster:
    print(cluster.object().pay(), flush=True)
    os._exit(0)
"""


def pay(folder, code, rate):
    (folder / 'shop.py').write_text(SHOP)
    (folder / 'prices.py').write_text(f'RATE = {rate}')
    command = [sys.executable, '-B', 'shop.py']
    options = {'cwd': folder, 'env': os.environ | code | {'PYTHONSAFEPATH': ''}, 'timeout': 240}
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    return 'refused' if 'ProgramOutdated' in done.stderr else done.stdout.strip() or done.stderr


@pytest.mark.parametrize(('rate', 'expected'), [(1, '2'), (5, 'refused')])
def test_upgrade_after_a_kill_serves_only_without_an_edit(tmp_path, rate, expected):
    assert pay(tmp_path, code_of('0.24'), 1) == '1'
    assert pay(tmp_path, PRESENT, rate) == expected

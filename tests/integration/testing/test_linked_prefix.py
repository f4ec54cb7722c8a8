"""The testing kit knows the standard library even if Python's prefix is a link, as with Homebrew.

There, `sysconfig` names folders below the link, but modules come from the link's target.
"""

import os
import re
import sys
from pathlib import Path

import pytest

from tests.support.run_python import NO_PLUGINS, ROOT, run_python

pytestmark = pytest.mark.skipif(sys.platform == 'win32', reason='links need special rights')

TESTS = """
import itertools, logging, re, time
from dataclasses import dataclass
from consensual import command
from consensual.testing import check_commands

tickets = itertools.count()

@dataclass
class Shop:
    sold: int = 0

    @command
    def sell(self) -> None:
        logging.getLogger('shop').warning('a log record has a time')
        time.monotonic()

    @command
    def take_ticket(self) -> None:
        self.sold = next(tickets)
        re.compile('a pattern that enters the cache of re')

def test_clock(cluster):
    simulation = cluster(Shop)
    node = simulation.leader
    node.call(node.machine.sell()).result()

def test_variable():
    check_commands(Shop, ['take_ticket'])
"""


def run_test(name: str, folder: Path) -> str:
    """Return the output of pytest. The processes that it starts have the linked prefix, too."""
    link = folder / 'opt'
    link.symlink_to(sys.base_prefix)
    code = f'import sys; sys.base_prefix = sys.base_exec_prefix = {str(link)!r}'
    (folder / 'sitecustomize.py').write_text(code, encoding='utf-8')
    (folder / 'test_it.py').write_text(TESTS, encoding='utf-8')
    arguments = (
        '-m',
        'pytest',
        '--tb=line',
        '-p',
        'consensual.testing.plugin',
        f'test_it.py::{name}',
    )
    path = f'{folder}{os.pathsep}{ROOT}'
    return run_python(*arguments, folder=folder, PYTHONPATH=path, **NO_PLUGINS).stdout


def test_nested_run_imports_no_test_of_another_package(tmp_path: Path) -> None:
    """The link brings the tests of all packages of this Python into the folder."""
    (tmp_path / 'package').mkdir()
    (tmp_path / 'package/test_foreign.py').write_text('open("imported", "x").close()', 'utf-8')
    output = run_test('test_clock', tmp_path)
    assert not (tmp_path / 'imported').exists(), output
    assert ' 1 passed' in output


def test_clock_of_a_command_is_named_but_not_that_of_a_log_record(tmp_path: Path) -> None:
    output = run_test('test_clock', tmp_path)
    assert re.findall(r'(\w+)\(\) in (\w+\.py)', output) == [('monotonic', 'test_it.py')], output


def test_variable_of_a_command_is_named_but_none_of_the_standard_library(tmp_path: Path) -> None:
    output = run_test('test_variable', tmp_path)
    (advice,) = set(re.findall(r' on another\. (.*)', output))
    assert re.findall(r'variable (\S+)', advice) == ['tickets'], advice

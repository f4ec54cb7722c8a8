"""Type checkers understand the calls of replicated objects."""

import os
from pathlib import Path

import pytest
from mypy import api

from tests.support.pages import ROOT

PROGRAM = """
from dataclasses import dataclass
from consensual import Cluster, command

@dataclass
class Counter:
    count: int = 0

    @command
    def add(self, amount: int) -> int:
        self.count += amount
        return self.count

async def main(cluster: Cluster[Counter]) -> None:
    total: int = await cluster.state.add(1)
    await cluster.state.add('one')
    cluster.state.add(total)
    text: str = await cluster.state.add(2)
"""


@pytest.mark.long
def test_type_checker_finds_wrong_arguments_and_a_forgotten_await(tmp_path: Path) -> None:
    path = tmp_path / 'counter.py'
    path.write_text(PROGRAM)
    # Other packages have no part in these types, and would take most of the time.
    flags = '--strict', '--no-site-packages', '--follow-imports=silent', f'--cache-dir={os.devnull}'
    output, _, _ = api.run([*flags, str(path)])
    errors = [line.split(':', 1)[1] for line in output.splitlines() if ': error: ' in line]
    assert [int(error.split(':')[0]) for error in errors] == [16, 17, 18]
    assert 'has incompatible type "str"; expected "int"' in errors[0]
    assert 'must be used' in errors[1]
    assert 'expression has type "int", variable has type "str"' in errors[2]


@pytest.mark.long
def test_type_checker_accepts_the_examples_with_foreign_types(tmp_path: Path) -> None:
    names = 'foreign_types/foreign_parts.py', 'foreign_types/foreign_state.py'
    flags = '--strict', '--follow-imports=silent', f'--cache-dir={tmp_path}'
    output, _, status = api.run([*flags, *(str(ROOT / 'examples' / name) for name in names)])
    assert status == 0, output

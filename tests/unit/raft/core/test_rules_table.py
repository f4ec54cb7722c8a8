"""The docstring of `consensual.raft.core` has a table of rules, which names existing functions."""

import re
from importlib import import_module

import pytest

import consensual.raft.core

ROWS = [
    (rule.strip(), place, source)
    for rule, place, source in re.findall(
        r'^(\S.*?) {2,}(\w+(?:\.\w+)+) {2,}(\S.*)$', consensual.raft.core.__doc__, re.MULTILINE
    )
]


def test_every_line_of_the_table_is_a_row():
    """A line that the pattern does not match would not be checked."""
    # The rows are between the second and the third line of equals signs.
    table = re.split(r'^=+ +=+ +=+$', consensual.raft.core.__doc__, flags=re.MULTILINE)[2]
    assert len(ROWS) == len(table.strip().splitlines())
    assert len(ROWS) >= 30


@pytest.mark.parametrize(('rule', 'place', 'source'), ROWS, ids=[row[0] for row in ROWS])
def test_row_names_a_function_and_a_section(rule, place, source):
    """The function must exist and have a docstring."""
    module, *names = place.split('.')
    target = import_module(f'consensual.raft.core.{module}')
    for name in names:
        target = getattr(target, name)
    assert callable(target), rule
    assert target.__doc__, rule
    assert re.search(r'§\d|Figure \d|docs/design.md §\d', source), rule

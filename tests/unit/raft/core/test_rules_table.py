"""The docstring of `consensual.raft.core` has a table of rules, which names existing functions."""

import re
from importlib import import_module

import consensual.raft.core

ROWS = [
    (rule.strip(), place, source)
    for rule, place, source in re.findall(
        r'^(\S.*?) {2,}(\w+(?:\.\w+)+) {2,}(\S.*)$', consensual.raft.core.__doc__, re.MULTILINE
    )
]


def test_each_row_names_a_function_and_a_section():
    # The rows are between the second and the third line of equals signs. A line that the pattern
    # does not match would not be checked.
    table = re.split(r'^=+ +=+ +=+$', consensual.raft.core.__doc__, flags=re.MULTILINE)[2]
    assert len(ROWS) == len(table.strip().splitlines()) >= 30
    for rule, place, source in ROWS:
        module, *names = place.split('.')
        target = import_module(f'consensual.raft.core.{module}')
        for name in names:
            target = getattr(target, name)
        assert callable(target), rule
        assert re.search(r'§\d|Figure \d', source), rule

"""A command that sends one request does not load the code that runs a node."""

import pytest

from consensual.testing.free_ports import free_url
from tests.support.run_python import run_python

LIST_MODULES = """
import sys
from consensual.cli import main
print(main(sys.argv[1:]), *sys.modules)
"""


@pytest.mark.parametrize('line', ['probe', 'status', 'kv get a'])
def test_short_command_loads_neither_the_core_nor_the_store(line):
    done = run_python('-c', LIST_MODULES, *line.split(), '--node', free_url())
    status, *modules = done.stdout.splitlines()[-1].split()
    assert status == '3', done.stderr
    of_a_node = 'raft.driver', 'raft.core.state', 'raft.commands.handlers', 'machines.kv.store'
    unneeded = *of_a_node, 'cli.serve', 'cli.config'
    assert not {f'consensual.{name}' for name in unneeded} & {*modules}

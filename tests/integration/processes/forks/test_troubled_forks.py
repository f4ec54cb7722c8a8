"""Whatever goes wrong with a forked process costs one snapshot at most, and leaves nothing."""

import json
import sys
from pathlib import Path

import pytest

from consensual.cli.rest_client import RestClient
from consensual.testing.free_ports import free_url
from tests.integration.processes.serve.serve_status import wait_until_leader
from tests.support.processes.cluster import Process
from tests.support.processes.program import Program, killed_at_the_end

pytestmark = [
    pytest.mark.more,
    pytest.mark.asyncio,
    pytest.mark.skipif(sys.platform != 'linux', reason='a node forks only on Linux'),
]


@pytest.mark.parametrize(
    ('trouble', 'first_snapshot'),
    [
        ('no_ctypes', 'taken'),
        ('refused_fork', 'taken'),
        ('refused_thread', 'failed'),
        ('hook_hangs', 'failed'),
        ('hook_exits', 'failed'),
        ('job_hangs', 'failed'),
        ('inherited_socket', 'taken'),
        ('inherited_socket_and_killed_child', 'failed'),
        ('fork_raises_after_forking', 'taken'),
        ('warnings_are_errors', 'taken'),
        ('default_socket_timeout', 'taken'),
    ],
)
async def test_node_goes_on_and_nothing_is_left(trouble: str, first_snapshot: str) -> None:
    program = Program(
        [sys.executable, '-m', 'tests.integration.processes.forks.troubled_fork', trouble]
    )
    async with killed_at_the_end(program):
        await program.start()
        assert await program.ended() == 0
        assert [json.loads(line) for line in program.log] == [
            {'snapshots': [first_snapshot, 'taken'], 'left': [], 'failure': None}
        ]


SERVE_WITH_LARGE_STATE = """
import os, sys
from consensual.cli import main
from consensual.raft.driver.apply import capture

capture.SLICE_TIME = -1.0  # the clock of uvloop may not advance within a small state
os.register_at_fork(after_in_parent=lambda: print('forked', flush=True))
sys.exit(main(sys.argv[1:]))
"""


@pytest.mark.parametrize('action', ['always', 'error'])
async def test_serve_forks_without_a_warning(tmp_path: Path, action: str) -> None:
    process = Process(free_url(), tmp_path)
    options = ['-W', f'{action}:This process', '-c', SERVE_WITH_LARGE_STATE]
    process.command = [sys.executable, *options, *process.command[3:]]
    async with killed_at_the_end(process):
        await process.start('--solo')
        await wait_until_leader(process.url)
        async with RestClient([process.url]) as client:
            await client.ask('POST', '/put', {'key': 'k', 'value': 1})
            await client.ask('POST', '/snapshot')
        assert await process.terminate() == 0
        assert 'forked\n' in process.log
        assert [line for line in process.log if 'warning' in line.lower()] == []

"""`check_held` in a process that was forked while its parent held a lock."""

import asyncio
import os
import subprocess
import sys

import pytest

from tests.support.processes.cluster import local_cluster

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(not hasattr(os, 'fork'), reason='this system has no fork()'),
]

PROGRAM = """
import multiprocessing, sys
from consensual import BlockingClient, LockLost, check_held

def report(seconds):
    try:
        check_held(seconds)
        print('held')
    except LockLost as error:
        print(error)

def work():
    report(60)  # until the deadline that the child has inherited
    with BlockingClient(sys.argv[1:], timeout=30) as client:
        with client.lock('child', ttl=60):
            report(0)
        client.run_exclusively('job', lambda token: report(0), ttl=60)
    report(0)

with BlockingClient(sys.argv[1:], timeout=30) as client, client.lock('parent', ttl=5):
    child = multiprocessing.get_context('fork').Process(target=work, daemon=True)
    child.start()
child.join(90)
"""


async def test_child_checks_its_own_locks_and_explains_that_it_cannot_check_its_parents(tmp_path):
    async with local_cluster(1, tmp_path) as cluster:
        command = sys.executable, '-c', PROGRAM, str(cluster.processes[0].url)
        output = await asyncio.to_thread(subprocess.check_output, command, text=True, timeout=150)
    before, *own, after = output.splitlines()
    assert own == ['held', 'held']
    assert before == after
    assert "cannot check the lock 'parent', because it belongs to the parent process" in before

"""A signal never makes a backup or an export wrong."""

import asyncio
import os
import signal
import subprocess
import sys

import pytest

from consensual.raft import Entry, Write
from consensual.raft.records import Command
from tests.support.http.served_cluster import cluster_served
from tests.support.sqlite.sqlite_files import HARD_STATE, loaded

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(os.name != 'posix', reason='sends signals'),
]

# A job in the background of a shell inherits an ignored SIGINT.
SCRIPT = """import signal, sys
from consensual.cli import script
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.exit(script())"""

CTRL_C = {
    'after the download': """import signal
from consensual.cli import backup
fetch_backup = backup.fetch_backup
async def fetch_and_interrupt(*arguments):
    result = await fetch_backup(*arguments)
    signal.raise_signal(signal.SIGINT)
    return result
backup.fetch_backup = fetch_and_interrupt
""",
    'during the verification': """import signal, sys
def interrupt(event, arguments):
    if event == 'sqlite3.connect' and '.part?' in str(arguments[0]):
        signal.raise_signal(signal.SIGINT)
sys.addaudithook(interrupt)
""",
}

LARGE = 'x' * 500_000
"""More than a pipe holds."""


@pytest.mark.parametrize('moment', CTRL_C)
async def test_ctrl_c_keeps_the_earlier_backup(moment, tmp_path):
    path = tmp_path / 'backup.db'
    path.write_bytes(b'earlier')
    async with cluster_served(1) as (node,):
        words = '-c', CTRL_C[moment] + SCRIPT, 'backup', path, '--force', '--node', str(node.url)
        done = await asyncio.to_thread(
            subprocess.run, [sys.executable, *words], capture_output=True, timeout=600
        )
    assert (done.returncode, done.stdout, done.stderr) == (130, b'', b'')
    assert ([*tmp_path.iterdir()], path.read_bytes()) == ([path], b'earlier')


async def test_backup_leaves_ctrl_c_to_the_handler_of_a_program_that_calls_main(tmp_path):
    program = """import sys
from consensual.cli import main
signal.signal(signal.SIGINT, lambda *_: print('deferred', file=sys.stderr))
sys.exit(main(sys.argv[1:]))"""
    path = tmp_path / 'backup.db'
    async with cluster_served(1) as (node,):
        words = '-c', CTRL_C['during the verification'] + program, 'backup', path
        done = await asyncio.to_thread(
            subprocess.run,
            [sys.executable, *words, '--node', str(node.url)],
            capture_output=True,
            timeout=600,
        )
    assert (done.returncode, path.exists()) == (0, True)
    assert b'deferred' in done.stderr


async def test_one_ctrl_c_ends_an_export_in_the_middle_of_a_page(tmp_path):
    def press_ctrl_c(process):
        process.send_signal(signal.SIGINT)

    status, output = await disturb_output('kv export --node {url}', tmp_path, press_ctrl_c)
    assert status == 130
    assert len(output) < 3 * len(LARGE)  # the page of three keys was not written to its end


async def disturb_output(line, folder, disturb):
    """Call `disturb` once an unbuffered command has begun to write; return status and output."""

    def run(words):
        variables = os.environ | {'TMPDIR': str(folder)}
        with subprocess.Popen(words, stdout=subprocess.PIPE, env=variables) as process:
            start = b''
            while b'xxx' not in start and (chunk := process.stdout.read1(4096)):
                start += chunk
            disturb(process)
            output = start + process.stdout.read()
        return process.returncode, output

    async with cluster_served(1) as (node,):
        for key in 'abc':
            await node.execute('put', {'key': key, 'value': LARGE})
        words = line.format(url=node.url, folder=folder).split()
        return await asyncio.to_thread(run, [sys.executable, '-u', '-c', SCRIPT, *words])


async def test_ctrl_c_ends_a_piped_backup_and_removes_its_temporary_file(tmp_path):
    def press_ctrl_c(process):
        assert [*tmp_path.glob('*/backup.db')]  # on some mounts, a deleted file reads as empty
        # One signal is enough. If it just precedes a write, Python handles it after that write.
        process.send_signal(signal.SIGINT)

    status, output = await disturb_output('backup - --node {url}', tmp_path, press_ctrl_c)
    assert (status, [*tmp_path.iterdir()]) == (130, [])
    assert len(output) < 3 * len(LARGE)


@pytest.mark.parametrize(
    'line',
    [
        'backup - --node {url}',
        'kv export --node {url}',
        'storage export {folder}/node.db',
        'state --node {url}',
    ],
)
async def test_output_is_complete_after_the_command_was_suspended(line, tmp_path):
    """A suspension, as by Ctrl-Z, cuts a write to a pipe short."""

    def suspend(process):
        process.send_signal(signal.SIGSTOP)
        os.waitpid(process.pid, os.WUNTRACED)
        process.send_signal(signal.SIGCONT)

    async with loaded(tmp_path / 'node.db') as (storage, _):
        entries = [Entry(1, 0.0, Command(1, n, 1, 'act', f'"{LARGE}"')) for n in (1, 2, 3)]
        await storage.write(Write(1, HARD_STATE, 1, entries))
    status, output = await disturb_output(line, tmp_path, suspend)
    assert status == 0
    assert output.count(b'x') >= 3 * len(LARGE)

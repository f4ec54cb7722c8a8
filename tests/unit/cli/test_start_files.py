"""Commands read their token and their TLS files before anything else, and only once."""

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest
import trustme

from consensual.testing.free_ports import free_url
from tests.support.waiting import until

pytestmark = [
    pytest.mark.more,
    pytest.mark.skipif(sys.platform == 'win32', reason='it has no named pipes of this kind'),
]


def test_sigint_ends_a_command_that_waits_for_its_token(tmp_path: Path) -> None:
    """A password manager may write the token to a pipe only after it has asked its user."""
    pipe = tmp_path / 'token'
    os.mkfifo(pipe)
    options = '--node', str(free_url()), '--token-file', str(pipe)
    with (
        subprocess.Popen(
            [sys.executable, '-m', 'consensual', 'status', *options],
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509
        ) as process,
        pipe.open('w'),
    ):  # returns when the command has opened the pipe
        # Python misses a signal that arrives just before a system call begins to block.
        asyncio.run(until(lambda: psutil.Process(process.pid).status() == psutil.STATUS_SLEEPING))
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 130


WITHOUT_KEY = """
import os, sys
from consensual.cli import main
from consensual.cli.serve.listeners import Listeners

async def open_without_key(self, open=Listeners.open):
    os.remove('key.pem')
    await open(self)

Listeners.open = open_without_key
sys.exit(main(sys.argv[1:]))
"""


@pytest.mark.asyncio
async def test_node_asks_to_join_although_its_key_was_removed_after_the_start(
    tmp_path: Path,
) -> None:
    certificate = (authority := trustme.CA()).issue_cert('127.0.0.1')
    authority.cert_pem.write_to_path(tmp_path / 'ca.pem')
    certificate.cert_chain_pems[0].write_to_path(tmp_path / 'cert.pem')
    certificate.private_key_pem.write_to_path(tmp_path / 'key.pem')
    is_asked = asyncio.Event()

    def accept(_: object, writer: asyncio.StreamWriter) -> None:
        is_asked.set()
        writer.close()

    async with await asyncio.start_server(accept, '127.0.0.1') as member:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, '-c', WITHOUT_KEY, 'serve', '--data-dir', 'data'),
            *('--url', str(free_url().with_scheme('https'))),
            *('--join', f'https://127.0.0.1:{member.sockets[0].getsockname()[1]}'),
            *('--tls-cert', 'cert.pem', '--tls-key', 'key.pem', '--tls-ca', 'ca.pem'),
            cwd=tmp_path,
            env=os.environ | {'PYTHONPATH': str(Path(__file__).parents[3])},
        )
        try:
            await asyncio.wait_for(is_asked.wait(), 60)
        finally:
            process.kill()
            await process.wait()

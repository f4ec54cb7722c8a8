"""The log and the output of `consensual serve`."""

import os
import sys
from pathlib import Path

import pytest

from consensual.cli.rest_client import RequestError, RestClient
from consensual.http import Client
from consensual.testing.free_ports import free_url
from tests.integration.processes.serve.serve_status import wait_until_leader
from tests.support.processes.cluster import Process
from tests.support.processes.program import killed_at_the_end

FORGED = '\n2026-01-01 00:00:00,000 INFO forged \x1b[2J'
REFUSED = 20


@pytest.mark.more
@pytest.mark.asyncio
@pytest.mark.parametrize('flags', [(), ('--log-json',)], ids=['text', 'JSON'])
async def test_refused_commands_write_one_short_line_and_nothing_after_a_restart(
    tmp_path: Path, flags: tuple[str, ...]
) -> None:
    process = Process(free_url(), tmp_path / 'data', flags=flags)
    async with killed_at_the_end(process):
        await process.start('--solo')
        await wait_until_leader(process.url)
        async with RestClient([process.url]) as client:
            for number in range(REFUSED):
                field = f'{number}{FORGED}{"x" * 900_000}'
                with pytest.raises(RequestError, match='raised'):
                    await client.ask('POST', '/put', {'key': 'k', 'value': 1, field: 1})
            await client.ask('POST', '/put', {'key': 'k', 'value': 1})
        lines = [line for line in process.log if 'x' * 50 in line]
        assert 1 <= len(lines) <= REFUSED
        assert max(map(len, lines)) < 500
        assert not any(line.startswith(FORGED[1:20]) or '\x1b' in line for line in process.log)
        await process.kill()
        await process.start()
        await wait_until_leader(process.url)
        assert [line for line in process.log if 'x' * 50 in line] == lines


PRINTING_MACHINE = """
import sys

class Machine:
    def __init__(self):
        self.processors = {'say': self.say}

    def say(self, text):
        print(text, flush=True)
        sys.stdout.writelines([text * 10_000])
        return 'said'

    def reset(self):
        pass
"""


@pytest.mark.more
@pytest.mark.asyncio
@pytest.mark.skipif(not Path('/dev/full').exists(), reason='needs a device that is always full')
@pytest.mark.parametrize('text', ['a', 'ä'], ids=['full disk', 'cannot be encoded'])
async def test_print_does_not_fail_a_command(tmp_path: Path, text: str) -> None:
    (tmp_path / 'printing.py').write_text(PRINTING_MACHINE)
    process = Process(
        free_url(),
        tmp_path / 'data',
        wrapper=['sh', '-c', 'exec "$@" > /dev/full', 'sh'],
        environment={
            'PYTHONPATH': os.pathsep.join([str(tmp_path), *sys.path]),
            'PYTHONIOENCODING': 'ascii',
        },
        flags=['--state-machine', 'printing:Machine'],
    )
    async with killed_at_the_end(process):
        await process.start('--solo')
        await wait_until_leader(process.url)
        async with Client([process.url]) as client:
            assert await client.execute('say', text) == 'said'
        assert await process.terminate() == 0

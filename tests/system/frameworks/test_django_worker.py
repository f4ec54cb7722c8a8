"""The advice for Django's ORM in docs/guides/frameworks.md, with a PostgreSQL that is restarted."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from tests.support.pages import BLOCK, ROOT

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(sys.platform == 'win32', reason='needs a Unix socket'),
]

TIMEOUT = 120
"""Seconds that a test may take on a busy machine."""

CHECKED = {'CONN_HEALTH_CHECKS': True}
SETTINGS: dict[str, dict[str, Any]] = {
    'default': {},
    'persistent': {'CONN_MAX_AGE': None, **CHECKED},
    'pool': {'OPTIONS': {'pool': True}, **CHECKED},  # four connections for eight slots
}


class PostgreSQL:
    """A server that listens only on a Unix socket in its private folder."""

    def __init__(self, programs: Path, folder: Path) -> None:
        self.folder = folder
        self._programs = programs
        self._user = 'nobody' if os.geteuid() == 0 else None  # it refuses to run as root
        if self._user is not None:
            shutil.chown(folder, self._user)
        self._run('initdb', '--no-sync', '--auth=trust', '--username=postgres', '--locale=C')

    def control(self, action: str) -> None:
        """Start, restart or stop the server, and wait for that."""
        options = f"-c listen_addresses='' -c fsync=off -k {self.folder}"
        self._run('pg_ctl', action, '--wait', '--log', 'log', '--options', options)

    def _run(self, program: str, *arguments: str) -> None:
        command = [self._programs / program, '--pgdata', 'data', *arguments]
        subprocess.run(command, cwd=self.folder, user=self._user, check=True, timeout=TIMEOUT)


@pytest.fixture(scope='module')
def postgresql() -> Iterator[PostgreSQL]:
    of_debian = sorted(Path('/usr/lib/postgresql').glob('*/bin/initdb'), reverse=True)
    initdb = next(iter(of_debian), None) or shutil.which('initdb')
    if initdb is None:
        pytest.skip('needs PostgreSQL')
    # Not below `tmp_path`: another user cannot enter that, and it can be too long for a socket.
    with TemporaryDirectory(prefix='postgresql-') as folder:
        server = PostgreSQL(Path(initdb).resolve().parent, Path(folder))
        server.control('start')
        try:
            yield server
        finally:
            server.control('stop')


async def count_failures(
    server: PostgreSQL, handler: str, settings: dict[str, Any], folder: Path
) -> list[int]:
    """Return how many of 24 jobs fail before a restart of the server, just after it, and later."""
    guide = (ROOT / 'docs' / 'guides' / 'frameworks.md').read_text('utf-8')
    (advice,) = (text for _, text in BLOCK.findall(guide) if text.startswith('# django_jobs.py'))
    (folder / 'django_jobs.py').write_text(advice, 'utf-8')
    address = {'HOST': str(server.folder), 'NAME': 'postgres', 'USER': 'postgres'}
    database = {'ENGINE': 'django.db.backends.postgresql', **address, **settings}
    path = os.pathsep.join([str(ROOT), str(folder), os.environ.get('PYTHONPATH', '')])
    worker = await asyncio.create_subprocess_exec(
        *(sys.executable, Path(__file__).with_name('django_worker.py')),
        *(handler, json.dumps(database)),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=os.environ | {'PYTHONPATH': path},
    )

    async def run_jobs() -> int:
        worker.stdin.write(b'\n')
        return int(await worker.stdout.readline())

    try:
        async with asyncio.timeout(TIMEOUT):
            before = await run_jobs()
            await asyncio.to_thread(server.control, 'restart')
            return [before, await run_jobs(), await run_jobs()]
    finally:
        if worker.returncode is None:
            worker.kill()
        await worker.communicate()


@pytest.mark.parametrize('settings', SETTINGS)
@pytest.mark.parametrize('handler', ['plain', 'async'])
async def test_no_job_fails_before_or_after_a_restart_of_the_database(
    postgresql: PostgreSQL, handler: str, settings: str, tmp_path: Path
) -> None:
    assert await count_failures(postgresql, handler, SETTINGS[settings], tmp_path) == [0, 0, 0]


async def test_all_async_jobs_fail_after_a_restart_with_the_calls_for_plain_handlers(
    postgresql: PostgreSQL, tmp_path: Path
) -> None:
    handler = 'async, with the advice for plain handlers'
    assert await count_failures(postgresql, handler, {}, tmp_path) == [0, 24, 24]


async def test_pool_without_health_checks_fails_jobs_just_after_a_restart(
    postgresql: PostgreSQL, tmp_path: Path
) -> None:
    settings = {'OPTIONS': {'pool': True}}
    before, after, later = await count_failures(postgresql, 'plain', settings, tmp_path)
    assert (before, later) == (0, 0)
    assert 1 <= after <= 4  # one for each connection that the pool had opened

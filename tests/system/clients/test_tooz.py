"""OpenStack's tooz: locks, groups and partitions on etcd's JSON API.

The tests are those of the package itself, as pip installs them.
"""

import os
import sys
from collections.abc import Iterable
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from tests.support.processes.program import Program, killed_at_the_end
from tests.system.clients.stores import Store

pytestmark = [pytest.mark.asyncio(loop_scope='module'), pytest.mark.more]

COORDINATION, PARTITIONER = 'tooz.tests.test_coordination', 'tooz.tests.test_partitioner'

PASSING_ON_ETCD = set(
    Path(__file__).with_name('tooz_on_etcd.txt').read_text(encoding='utf-8').split()
)
"""The tests that pass on etcd. tooz skips the others, as its driver lacks what they check."""

SAMPLE = {
    f'TestAPI::test_{name}'
    for name in (
        'delete_group_non_empty',
        'get_lock_context_fails',
        'get_lock_release_broken',
        'get_lock_twice_locked_one_released_two',
        'heartbeat',
        'join_group_with_member_id_already_exists',
        'update_capabilities',
        'watch_leave_group',
    )
}
"""Tests that do not wait for long, and together send each kind of request."""

LOCK_TIMEOUT = 300
"""The TTL of locks, in seconds. Some tests start a process while they hold a lock. With the default
of 30 s, the lock could expire meanwhile on a busy machine."""

PLAIN_PYTEST = ('-m', 'pytest', '-c', os.devnull, '--noconftest', '-p', 'no:cacheprovider')
"""pytest without the settings and fixtures of this project."""


async def run_on(store: Store, folder: Path, *arguments: object, timeout: float) -> dict[str, str]:
    """Run tests of tooz on a member of the store.

    Returns `passed`, or why not, by the name of the test.
    """
    report = folder / 'report.xml'
    url = next(iter(store.members)).with_scheme('etcd3+http').with_query(lock_timeout=LOCK_TIMEOUT)
    program = Program(
        [sys.executable, *PLAIN_PYTEST, '--junitxml', report, '--pyargs', *arguments],
        folder=folder,
        environment={'TOOZ_TEST_URL': str(url)},
    )
    async with killed_at_the_end(program, timeout=timeout):
        await program.start()
        await program.ended()
        return outcomes(ET.parse(report).iter('testcase'))  # noqa: S314 - ours


def outcomes(cases: Iterable[ET.Element]) -> dict[str, str]:
    """Return the outcome of each test in a report of pytest."""
    return {
        f'{case.attrib["classname"].rpartition(".")[2]}::{case.attrib["name"]}': ' '.join(
            part.tag for part in case if part.tag in ('failure', 'error', 'skipped')
        )
        or 'passed'
        for case in cases
    }


async def test_sample_of_the_tests_of_tooz_passes(store: Store, tmp_path: Path) -> None:
    names = [f'{COORDINATION}::{name}' for name in SAMPLE]
    assert await run_on(store, tmp_path, *names, timeout=120) == dict.fromkeys(SAMPLE, 'passed')


@pytest.mark.long
async def test_all_tests_of_tooz_that_pass_on_etcd_pass(store: Store, tmp_path: Path) -> None:
    """A newer version of tooz may have more tests. They may not fail either."""
    found = await run_on(store, tmp_path, '-n', 4, COORDINATION, PARTITIONER, timeout=900)
    assert [name for name, outcome in found.items() if outcome not in ('passed', 'skipped')] == []
    assert {name for name in PASSING_ON_ETCD if found.get(name) != 'passed'} == set()

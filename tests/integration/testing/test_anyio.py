"""Async tests also find races under anyio's pytest plugin, which has a task of its own."""

from pathlib import Path

import pytest

from tests.support.pages import run_shell

TESTS = """
import asyncio
import anyio
import pytest
from consensual.collections import Dict
from consensual.testing import Simulation


@pytest.fixture
def anyio_backend():
    return 'asyncio'


async def with_gather(book):
    await asyncio.gather(book('n2'), book('n3'))


async def with_task_group(book):
    async with asyncio.TaskGroup() as group:
        group.create_task(book('n2'))
        group.create_task(book('n3'))


async def with_anyio(book):
    async with anyio.create_task_group() as group:
        group.start_soon(book, 'n2')
        group.start_soon(book, 'n3')


async def race(run_both):
    sales = []

    async def book(name):
        seats = simulation[name].machine
        if await seats.get('1A') is None:
            await seats.set('1A', name)
            sales.append((name, simulation.now, simulation.timeline.steps))

    with Simulation(Dict[str, str], seed=3) as simulation:
        simulation.start_cluster(3)
        await run_both(book)
    return sales


@pytest.mark.anyio
@pytest.mark.parametrize('run_both', [with_gather, with_task_group, with_anyio])
async def test_race(run_both):
    sales = await race(run_both)
    assert len(sales) == 2
    assert await race(run_both) == sales
"""


@pytest.mark.more
def test_race_is_found_and_repeats_with_its_seed(tmp_path: Path) -> None:
    (tmp_path / 'test_race.py').write_text(TESTS, encoding='utf-8')
    line = 'PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 python -m pytest -q -p anyio.pytest_plugin -W error'
    done = run_shell(f'CONSENSUAL_TRACES=. {line} test_race.py', tmp_path)
    assert '3 passed' in done.stdout, done.stdout

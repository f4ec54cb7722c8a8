"""A cluster of the previous release is upgraded, and gets a stricter hook and new zone data."""

import asyncio

import pytest

from consensual import Client
from tests.integration.releases import clinic
from tests.support.history import previous_release
from tests.support.pipeline.processes import compare_states
from tests.support.processes.cluster import Process, free_urls, started_cluster, wait_until
from tests.support.processes.releases import PRESENT, code_of
from tests.support.zones import NEW_RULE, OLD_RULE, using_zone, winter_morning, write_zone


def flags_of(name):
    return '--state-machine', f'{clinic.__name__}:{name}'


@pytest.fixture
def zones(tmp_path):
    """The environments for the old and the new time zone data. This process has the old data."""
    write_zone(tmp_path / 'new', NEW_RULE)
    with using_zone(tmp_path / 'old', OLD_RULE):
        yield [{'PYTHONTZPATH': str(tmp_path / name)} for name in ('old', 'new')]


@pytest.mark.asyncio
@pytest.mark.long
async def test_no_booking_is_lost_with_a_stricter_hook_and_new_zone_data(tmp_path, zones):
    old_zones, new_zones = zones
    old, present = code_of(previous_release()) | old_zones, PRESENT | old_zones
    urls = free_urls(3)
    flags = flags_of('Clinic')
    nodes = [Process(it, tmp_path / str(it.port), environment=old, flags=flags) for it in urls]
    async with started_cluster(nodes) as cluster, Client(urls, timeout=120) as client:
        proxy = client.object(clinic.Clinic)
        await proxy.admit(clinic.Patient(1, 'Al'))
        booked = []
        is_done = False

        async def write():
            while not is_done:
                assert await proxy.book(len(booked)) == winter_morning()
                booked.append(len(booked))
                await asyncio.sleep(0.05)  # sets the rate of the load

        async def roll_out(environment, name='Clinic', killed=None):
            for node in nodes:
                await (node.kill() if node is killed else node.terminate())
                node.environment = environment
                await node.start(*flags_of(name))  # the last --state-machine wins
                await check(node)

        async def check(node):
            await wait_until(lambda: cluster.is_ready(node))
            before = len(booked)
            await wait_until(lambda: len(booked) > before + 3)
            await compare_states(node.url)

        async with asyncio.timeout(900), asyncio.TaskGroup() as tasks:
            tasks.create_task(write())
            for environment in present, old, present:
                await roll_out(environment)
            await cluster.client.ask('POST', '/upgrade', timeout=120.0)
            await cluster.client.ask('POST', '/members/snapshot', timeout=120.0)
            await check(nodes[0])
            await roll_out(present | new_zones, 'StrictClinic', killed=nodes[1])
            is_done = True

        async def have_timers_fired():
            return booked[-1] in (await proxy.read())[1]

        await wait_until(have_timers_fired)
        assert await proxy.read() == (booked, booked)
        assert await proxy.first_visit() == '2037-12-15T09:00:00-07:00'
        await compare_states(urls[0])

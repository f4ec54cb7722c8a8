"""New time zone data must not change what replayed commands have computed."""

import re
from contextlib import ExitStack

import pytest

from tests.support.zones import NEW_RULE, OLD_RULE, using_zone, winter_morning
from tests.unit.objects.edits.versions import (
    call,
    deploy,
    prevent_agreed_snapshots,
    running,
    stop,
    totals,
)
from tests.unit.objects.edits.versions import version as version  # noqa: PLC0414 - a fixture

IMPORTS = (
    'from . import taxes',
    'import zoneinfo\nfrom datetime import datetime\nfrom . import taxes',
)
TAKES_DATE = 'def refund(self)', 'def refund(self, at: datetime)'
USES_ARGUMENT = (
    'self.fees -= 1',
    'self.fees -= at.utcoffset().days * 24 + at.utcoffset().seconds // 3600',
)
IGNORES_OFFSET = 'self.fees -= 1', 'self.fees += at.hour'
BUILDS_DATE = (
    'self.fees -= 1',
    "self.fees += datetime(2037, 12, 15, tzinfo=zoneinfo.ZoneInfo('Coast')).utctimetuple().tm_hour",
)


@pytest.fixture
def install(tmp_path):
    """Install the old data. Yield a function that installs a rule."""
    with ExitStack() as zones:

        def install(rule):
            zones.enter_context(using_zone(tmp_path / 'zones', rule))

        install(OLD_RULE)
        yield install


@pytest.mark.parametrize('size', [1, 3])
def test_replay_that_computes_another_offset_is_refused(version, install, size):
    shop = version(IMPORTS, TAKES_DATE, USES_ARGUMENT).Shop
    with running(shop, size) as simulation:
        prevent_agreed_snapshots(simulation)
        call(simulation.leader, 'refund', winter_morning())
        stop(*simulation)
        install(NEW_RULE)
        deploy(simulation, shop)
        assert all("the host's time zone data" in (it.status.failure or '') for it in simulation)
        install(OLD_RULE)
        deploy(simulation, shop)
        assert totals(simulation) == [8] * size


def test_running_voter_confirms_the_replay_of_a_killed_node(version, install):
    shop = version(IMPORTS, TAKES_DATE, USES_ARGUMENT).Shop
    with running(shop, 3) as simulation:
        prevent_agreed_snapshots(simulation)
        call(simulation.leader, 'refund', winter_morning())
        simulation.run(1)
        install(NEW_RULE)
        deploy(simulation, shop, simulation['n1'])
        assert totals(simulation) == ['ProgramOutdated', 8, 8]


def test_command_that_looks_up_a_zone_counts_and_the_variable_accepts_it(
    version, install, monkeypatch
):
    shop = version(IMPORTS, BUILDS_DATE).Shop
    with running(shop, 1) as simulation:
        node = simulation.leader
        prevent_agreed_snapshots(simulation)
        call(node, 'refund')
        stop(node)
        install(NEW_RULE)
        deploy(simulation, shop)
        name, value = re.search(r'(\w+)=([\w-]+)', node.status.failure).groups()
        monkeypatch.setenv(name, value.rpartition('_')[0])  # as after an earlier edit
        deploy(simulation, shop)
        assert totals(simulation) == ['ProgramOutdated']
        monkeypatch.setenv(name, value)
        deploy(simulation, shop)
        assert totals(simulation) == [7]


@pytest.mark.parametrize('is_killed', [False, True])
def test_replay_that_does_not_depend_on_the_offset_is_served(version, install, is_killed):
    shop = version(IMPORTS, TAKES_DATE, IGNORES_OFFSET).Shop
    with running(shop, 1) as simulation:
        prevent_agreed_snapshots(simulation)
        call(simulation.leader, 'refund', winter_morning())
        if not is_killed:
            stop(*simulation)
        install(NEW_RULE)
        deploy(simulation, shop)
        assert totals(simulation) == [9]


def test_program_without_dates_ignores_the_zone_data(version, install, monkeypatch):
    """Its replay depends on the environment, so a comparison with a witness would refuse it."""
    shop = version(('fees -= 1', "fees += 1 + len(__import__('os').environ['EXTRA'])")).Shop
    monkeypatch.setenv('EXTRA', '')
    with running(shop, 3) as simulation:
        prevent_agreed_snapshots(simulation)
        call(simulation.leader, 'refund')
        simulation.run(1)
        install(NEW_RULE)
        monkeypatch.setenv('EXTRA', 'x')
        simulation['n1'].restart_with(shop).result()
        assert totals([simulation['n1']]) == [2]

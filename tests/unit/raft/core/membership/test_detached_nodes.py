"""The log lists the nodes that were detached last, so that they do not join again by themselves."""

import pytest
from msgspec.structs import replace

from consensual.raft.core.events import SoloRequested
from consensual.raft.core.joint import DETACHED_LIMIT
from consensual.raft.core.messages import ChangeMembership
from consensual.raft.core.versions import Program
from tests.support.core import Core
from tests.support.core_values import SETTINGS, address, route, stored

EARLIER = tuple(f'n{number}' for number in range(DETACHED_LIMIT))
IN_USE = Program(2)


def leader_with(program: Program | None) -> Core:
    """Return a leader of b and c, after so many detachments that the list is full."""
    disk = stored('a', [1])
    entry = disk.entries[0]
    change = replace(entry.payload, detached=EARLIER, program=program)
    disk = replace(disk, entries=[replace(entry, payload=change)])
    core = Core('a', disk, settings=replace(SETTINGS, program=program)).win('b')
    core.acknowledge_all('b', 'c')
    return core


def detached(core: Core) -> tuple[str, ...]:
    """Return the list in the latest configuration."""
    ids: tuple[str, ...] = core.state.latest_configuration.change.detached
    return ids


@pytest.mark.parametrize(
    ('program', 'expected'), [(IN_USE, (*EARLIER[1:], 'c')), (None, (*EARLIER, 'c'))]
)
def test_node_that_was_detached_first_is_forgotten(program, expected):
    """Release 1 keeps all of them."""
    core = leader_with(program)
    core.begin_to_detach('c')
    assert detached(core) == expected


def test_detached_node_that_goes_solo_takes_only_itself_off_the_list():
    """Otherwise it could never rejoin its own cluster automatically."""
    core = leader_with(None)
    core.begin_to_detach('a')
    core.acknowledge_all('b', 'c')
    assert 'a' in detached(core)
    core.step(SoloRequested())
    assert detached(core) == EARLIER


def test_detached_node_cannot_join_by_itself_until_it_is_forgotten():
    core = leader_with(IN_USE)
    core.begin_to_detach('c')
    details = []
    for name in EARLIER[:2]:
        request = ChangeMembership(route(name, 'a'), f'join {name}', attach=[address(name)])
        details.append(core.ask(request).detail)
    assert ['was detached by an operator' in detail for detail in details] == [False, True]

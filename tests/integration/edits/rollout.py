"""Rolls an edit through three simulated nodes, with kills, replays and a rollback."""

from collections import defaultdict
from dataclasses import is_dataclass
from enum import Enum
from itertools import count
from types import SimpleNamespace

from pydantic import BaseModel

from consensual import NotInUse, ProgramOutdated
from consensual.testing import Simulation
from tests.integration.edits.catalogue import EDITS
from tests.integration.edits.places import DELAY, lease_end
from tests.integration.edits.versions import build_version

REFUSED_CALLS = (
    'add an infinite float',
    'add a time with a zone',
    'add a field that a hook fills',
    'add a field that a hook fills if it is empty',
    'add a field that a hook requires',
    'add a list that a hook creates',
    'add a field that a hook stamps',
    'add a field that a validator fills',
    'declare an extra field',
    'widen a default of None',
    'widen a default of 0.5',
)
"""After these edits, an upgraded caller gets `NotInUse` until the activation."""


def roll_out(edit, kind, cells):
    """Return 'agreed', or 'refused' if the new class does not start. Raises anything otherwise.

    cells: pairs of a place and an origin. They share one cluster.
    """
    origins = defaultdict(list)
    for place, origin in cells:
        origins[place].append(origin)
    clock = SimpleNamespace(today=0)
    old, new = (build_version(kind, texts, origins, clock) for texts in EDITS[edit][:2])
    with Simulation(old.Application, seed=1, heartbeat=1, compares_states=False) as simulation:
        first, second, third = nodes = simulation.start_cluster(3)
        callers = Callers(old, origins)

        def deploy(node, version):
            node.crash()
            flags = ['edited'] if version is new else []  # only to observe the activation
            node.restart_with(version.Application, changes=flags).result()
            simulation.run(4)

        def verify():
            assert len(third.call(third.cluster.verify()).result().agreeing) == 3, 'states differ'

        callers.store(third, old)
        second.take_snapshot().result()
        try:
            deploy(first, new)
        except ProgramOutdated:
            return 'refused'
        callers.store(third, old)
        callers.store(first, new, may_be_refused=edit in REFUSED_CALLS)
        verify()

        deploy(second, new)
        second.take_snapshot().result()
        deploy(second, old)
        verify()
        simulation.run(DELAY)  # the old class runs the timers that the new one has stored

        deploy(second, new)
        callers.store(third, old)
        verify()
        deploy(third, new)
        assert simulation.run_until(lambda: 'edited' in third.status.in_use, 60), 'not activated'
        deploy(first, new)  # replays the activation
        verify()
        simulation.run(3 * DELAY)
        verify()
        for node in nodes:
            callers.check(node)
        callers.store(first, new, is_checked=False)
        verify()
    return 'agreed'


class Callers:
    """Stores records in all places, and remembers those that were acknowledged."""

    def __init__(self, old, origins):
        self._old = old
        self._origins = origins
        self._numbers = count(1)
        self._acknowledged = defaultdict(list)

    def store(self, node, version, *, may_be_refused=False, is_checked=True):
        calls = [node.call(self._store(node, version, it, is_checked)) for it in self._origins]
        for call in calls:
            try:
                call.result()
            except NotInUse:
                if not may_be_refused:
                    raise
        if lease_end in self._origins:
            node.call(end_a_lease(node.cluster)).result()
        version.clock.today = next(self._numbers)

    async def _store(self, node, version, place, is_checked):
        items = {origin: version.make(next(self._numbers)) for origin in self._origins[place]}
        expected = self._old.build({key: self._old.make(it.id) for key, it in items.items()})
        try:
            returned = await getattr(node.machine, place.__name__).store(items)
        except version.Error as error:
            returned = error.items
        if returned is None:
            self._acknowledged[place] += expected
        elif is_checked:
            check_records(returned, expected)

    def check(self, node):
        for place, expected in self._acknowledged.items():
            check_records(getattr(node.machine, place.__name__).items(), expected)


async def end_a_lease(cluster):
    async with cluster.lease():
        pass


def check_records(records, expected):
    records = sorted(records, key=lambda item: item.id)
    assert [it.id for it in records] == [it.id for it in expected], 'lost or repeated'
    for pair in zip(records, expected, strict=True):
        check_value(*pair)


def check_value(value, old):
    """Assert that a value has all that a value of the old version has."""
    if isinstance(old, BaseModel):
        assert value.model_extra == old.model_extra, 'extra fields have changed'
        assert value.model_fields_set & dict(old).keys() == old.model_fields_set, 'other flags'
    if isinstance(old, BaseModel) or is_dataclass(old):
        for name, item in vars(old).items():
            check_value(getattr(value, name), item)
    elif isinstance(old, Enum):
        assert value.name == old.name, f'{old!r} became {value!r}'
    else:
        assert (type(value), value) == (type(old), old), f'{old!r} became {value!r}'

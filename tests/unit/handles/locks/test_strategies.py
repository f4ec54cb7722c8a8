"""Which commands a client uses for a lock.

A machine can combine `Lock` with a store. Two clients that chose differently there would hold the
same lock at once, so the choice must stay that of earlier releases.
"""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from consensual import InvalidParameters
from consensual.machines import KeyValueStore, Lock
from consensual.raft import RELEASE
from consensual.raft.commands.handlers import handler_of
from consensual.raft.errors import ConsensualError, NotInUse, UnknownAction
from tests.support.objects.clusters import use_protocol
from tests.unit.handles.locks.scene import Scene, intercept

pytestmark = pytest.mark.simulated

WAYS = {'request': 'lease', 'join_queue': 'owner', 'transaction': 'store'}
"""What holds a lock, by the command that takes it."""


class Combined:
    """A user's machine with the handlers of its parts.

    wrapped: the commands whose functions the user has wrapped.
    removed: the commands that the user has removed.
    queries: those of the user. None hides a query of a part.
    """

    def __init__(self, *kinds, wrapped=(), removed=(), **queries):
        self._parts = [kind() for kind in kinds]
        self.processors, self.queries = {}, {}
        for part in self._parts:
            self.processors |= part.processors
            self.queries |= part.queries
        self.queries = {name: it for name, it in (self.queries | queries).items() if it}
        for name in removed:
            del self.processors[name]
        for name in wrapped:
            handler = handler_of(self.processors[name])
            self.processors[name] = replace(handler, function=wrap(handler.function))

    def reset(self):
        for part in self._parts:
            part.reset()


def wrap(function):
    return lambda parameters, *, context: function(parameters, context=context)


def find_room(_):
    raise InvalidParameters('this query takes {room}')


def record_ways(client):
    """Return a list that gets an item for each command by which the client takes a lock."""
    ways = []

    async def record(action, apply):
        result = await apply()
        if action in WAYS:
            ways.append(WAYS[action])
        return result

    intercept(client, record)
    return ways


BOTH = Lock, KeyValueStore


@pytest.mark.parametrize(
    ('protocol', 'kinds', 'options', 'way'),
    [
        (RELEASE, BOTH, {}, 'lease'),
        (3, BOTH, {}, 'lease'),
        (2, BOTH, {}, 'store'),
        (RELEASE, BOTH, {'grant': None}, 'store'),
        (RELEASE, BOTH, {'grant': find_room}, 'store'),
        (RELEASE, [KeyValueStore], {'holder': find_room}, 'store'),
        (2, [Lock], {}, 'owner'),
        (RELEASE, [Lock], {'grant': None}, 'owner'),
        (RELEASE, [Lock], {'grant': None, 'read': lambda _: {'revision': 1}}, 'owner'),
        (RELEASE, [Lock], {'grant': None, 'read': lambda _: ['a book']}, 'owner'),
        (RELEASE, [Lock], {'removed': ['job']}, 'owner'),
        (RELEASE, [Lock], {'wrapped': ['wake']}, 'lease'),
        (RELEASE, [Lock], {'wrapped': ['release']}, 'owner'),
        (RELEASE, [Lock], {'wrapped': ['release', 'request']}, 'lease'),
    ],
)
def test_every_client_makes_the_same_choice(protocol, kinds, options, way, monkeypatch):
    use_protocol(monkeypatch, protocol)
    with Scene(partial(Combined, *kinds, **options)) as scene:
        ways = record_ways(scene.operator)
        scene.ask('caller', client=scene.operator).result()
    assert ways == [way]


def test_commands_alone_do_not_make_a_machine_a_lock():
    """A user's machine may have commands with the same names, which do something else."""
    with Scene(partial(Combined, Lock, holder=find_room, grant=None)) as scene:
        with pytest.raises(UnknownAction):
            scene.ask('caller').result()
        assert scene.turns == []


@pytest.mark.parametrize(('kinds', 'earlier'), [(BOTH, 'store'), ([Lock], 'owner')])
def test_client_chooses_again_after_an_upgrade_as_a_new_client_would(kinds, earlier, monkeypatch):
    use_protocol(monkeypatch, 2)
    with Scene(partial(Combined, *kinds), heartbeat=1) as scene:
        ways = record_ways(scene.operator)
        scene.ask('before', client=scene.operator).result()
        monkeypatch.undo()
        scene.node.restart()
        assert scene.simulation.run_until(lambda: scene.simulation.leader)
        scene.node.spawn('upgrade', scene.node.node.operations.upgrade()).result()
        scene.ask('after', client=scene.operator).result()
    assert ways == [earlier, 'lease']


def test_client_chooses_again_in_a_cluster_that_has_replaced_its_own():
    kinds = [KeyValueStore]
    with Scene(lambda: Combined(*kinds), heartbeat=1) as scene:
        client = scene.operator
        ways = record_ways(client)
        scene.ask('before', client=client).result()
        kinds[:] = BOTH
        scene.node.restart(with_disk=False)
        assert scene.node.solo().result() is None
        for _ in range(5):  # the client moves once it has given up its own cluster
            with suppress(ConsensualError):
                client.call(client.status()).result()
        scene.ask('after', client=client).result()
    assert ways == ['store', 'lease']


def test_outdated_version_of_a_node_that_has_just_started_does_not_decide(monkeypatch):
    """Only a linearizable read makes the node catch up."""
    use_protocol(monkeypatch, 3)
    with Scene(partial(Combined, *BOTH)) as scene:
        client, consistencies = scene.operator, []
        query, status = client.query, client.status

        def record_query(*call, consistency='linearizable', **options):
            consistencies.append(consistency)
            return query(*call, consistency=consistency, **options)

        async def report_status():
            await status()
            return SimpleNamespace(protocol_version=3 if 'linearizable' in consistencies else 2)

        client.query, client.status = record_query, report_status
        ways = record_ways(client)
        scene.ask('caller', client=client).result()
    assert ways == ['lease']


def test_client_chooses_again_if_its_commands_have_become_unknown():
    async def refuse_leases(action, apply):
        if action == 'request':
            raise UnknownAction('the machine was changed')
        return await apply()

    with Scene(partial(Combined, Lock)) as scene:
        ways = record_ways(scene.operator)
        scene.ask('before', client=scene.operator).result()
        del scene.node.node.queries['grant']
        intercept(scene.operator, refuse_leases)
        scene.ask('after', client=scene.operator).result(1)
    assert ways == ['lease', 'owner']


@pytest.mark.parametrize('has_lost_schedules', [False, True])
def test_periodic_job_runs_although_its_node_refuses_the_schedule(has_lost_schedules):
    """The node is behind for a moment, or its cluster keeps no schedules."""
    refusals, runs = [], []

    async def refuse_schedules(action, apply):
        is_behind = not refusals or scene.simulation.now < refusals[0] + 0.3
        if action != 'job' or not (is_behind or has_lost_schedules):
            return await apply()
        refusals.append(scene.simulation.now)
        assert len(refusals) < 1000
        if has_lost_schedules:
            scene.node.node.queries.pop('grant', None)
        raise NotInUse('the command is not active')

    async def job(token):
        runs.append(token)

    with Scene(partial(Combined, Lock)) as scene:
        client = scene.operator
        intercept(client, refuse_schedules)
        client.call(client.run_exclusively('x', job, every=60))
        assert scene.simulation.run_until(lambda: runs, 1)
    assert refusals

"""What a clean stop costs: its duration, the pause of the other nodes, and unknown outcomes.

A change that shortens one kind of stop easily harms another. So these tests cross who stops with
the load and the state of the network. `test_stops_under_load` checks that the outcomes are true.
"""

import asyncio
from dataclasses import dataclass
from random import Random

import pytest

from consensual import NodeStopped, OutcomeUnknown
from consensual.testing import Simulation
from consensual.testing.simulation import process
from tests.support.ledger import Ledger
from tests.support.marks import seeds

HEARTBEAT = 1.0
"""Far longer than a round trip, so that any wait for a timer stands out."""

PROMPT = HEARTBEAT / 2

pytestmark = [
    pytest.mark.parametrize('seed', seeds(quick=1, more=4, total=12)),
    pytest.mark.parametrize('load', ['idle', 'busy']),
]


@pytest.fixture(autouse=True)
def fast_threads(monkeypatch):
    """Each stop computes a digest in a thread. Three slow ones would look like a timer."""
    monkeypatch.setattr(process, 'THREAD_TIME', 0.01)


@dataclass
class Cost:
    """The seconds for all stops, the seconds for a survivor's next write, and unknown outcomes."""

    duration: float
    pause: float
    unknown: int


async def write_until_stopped(node, random):
    """Return whether the last call had an unknown outcome."""
    for number in range(1000):
        try:
            await node.execute('add', number, timeout=60)
        except (NodeStopped, OutcomeUnknown) as error:
            return isinstance(error, OutcomeUnknown)
        await asyncio.sleep(random.uniform(0, 0.02))
    raise AssertionError('the node has not stopped')


def disturb(simulation, condition, names):
    match condition:
        case 'one down':
            simulation[names[-1]].stop().result()
        case 'one just back':  # the leader's last message to it may have failed
            simulation.isolate(names[-1], is_refusing=True)
            simulation.run(0.03)
            simulation.heal()
        case 'no majority':
            simulation.partition(*names, is_refusing=True)


def measure(seed, load, names, stopping, condition):
    """Stop the nodes of `stopping` in turn, and return the cost. At first, a leads."""
    random = Random(seed)
    with Simulation(
        Ledger, seed=seed, heartbeat=HEARTBEAT, write_time=0.005, is_traced=False, is_watched=False
    ) as simulation:
        simulation.start_cluster([*names])
        nodes = [simulation[name] for name in stopping]
        for node in nodes:
            node.execute('add', 'first').result()
        writers = nodes * 3 if load == 'busy' else []
        calls = [node.call(write_until_stopped(node.node, random)) for node in writers]
        disturb(simulation, condition, names)
        simulation.run(random.uniform(0.04, 0.08))
        began_at = simulation.now
        for node in nodes:
            node.stop().result()
        stopped_at = simulation.now
        if simulation.running:
            simulation.running[0].execute('add', 'last', timeout=30).result()
        pause = simulation.now - stopped_at
        return Cost(stopped_at - began_at, pause, sum(call.result() for call in calls))


@pytest.mark.parametrize(
    ('names', 'stopping', 'condition'),
    [
        ('abc', 'a', 'healthy'),
        ('abc', 'b', 'healthy'),
        ('abc', 'a', 'one just back'),
        ('abcde', 'a', 'one down'),
        ('abcde', 'b', 'one down'),
        ('abcde', 'ba', 'healthy'),
    ],
)
def test_minority_stops_without_a_pause_or_an_unknown_outcome(
    seed, load, names, stopping, condition
):
    cost = measure(seed, load, names, stopping, condition)
    assert cost.duration < PROMPT
    assert cost.pause < PROMPT
    assert cost.unknown == 0


@pytest.mark.parametrize('condition', ['healthy', 'no majority'])
@pytest.mark.parametrize('stopping', ['ab', 'ba', 'abc', 'cba'])
def test_whole_cluster_stops_without_waiting_for_a_timer(seed, load, stopping, condition):
    assert measure(seed, load, sorted(stopping), stopping, condition).duration < PROMPT

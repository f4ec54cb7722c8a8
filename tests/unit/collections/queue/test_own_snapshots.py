"""A subclass of `Queue` whose own `snapshot()` lists the fields of release 4 keeps working."""

from dataclasses import dataclass

import msgspec

from consensual import command
from consensual.collections import JobStatus, Queue
from consensual.testing import Simulation
from tests.support.objects.job_steps import keep_result
from tests.support.objects.shelf import in_virtual_time
from tests.support.objects.workers import one_node

FIELDS = (
    *('max_size', 'max_attempts', 'retry_delay', 'jobs', 'ready', 'delayed', 'taken', 'failed'),
    *('last_id', 'consensual_ledger', 'consensual_size'),
)


@dataclass
class Mails(Queue[str]):
    def snapshot(self):
        return msgspec.json.encode({name: getattr(self, name) for name in FIELDS}).decode()

    def restore(self, value):
        stored = msgspec.json.decode(value, type=Queue[str])
        for name in FIELDS:
            setattr(self, name, getattr(stored, name))

    @command
    def blank(self, number: int) -> None:
        self.jobs[number] = type(self.jobs[number])('', 0)


def restart_from_snapshot(simulation, node):
    node.call(node.node.operations.take_snapshot()).result()
    node.restart_with(Mails).result()
    simulation.run(5)


def test_kept_result_survives_a_restore_and_expires():
    with Simulation(Mails, heartbeat=1, is_traced=False) as simulation:
        [node] = simulation.start_cluster(1)
        client = simulation.client()
        mails = client.object(Mails)
        number = client.call(keep_result(mails, 2, keep=30)).result()
        restart_from_snapshot(simulation, node)
        assert client.call(mails.status(number)).result() == JobStatus('done', 1, result='xx')
        simulation.run(30)
        assert client.call(mails.status(number)).result() == JobStatus('gone')


def test_restored_node_counts_the_same_size_as_the_others():
    with Simulation(Mails, heartbeat=1, is_traced=False) as simulation:
        restored, other = simulation.start_cluster(2)
        number = other.call(other.machine.put('', key='a')).result()
        restored.call(restored.machine.blank(number)).result()
        restart_from_snapshot(simulation, restored)
        other.call(other.machine.put('')).result()
        simulation.run(2)
        assert restored.machine.snapshot() == other.machine.snapshot()


@in_virtual_time
async def test_large_results_are_sent_in_pages_although_the_quota_does_not_measure_them():
    """A `Client` refuses a reply that is too large, so `wait` would fail."""
    async with one_node(Mails()) as cluster:
        numbers = [await keep_result(cluster.state, 600_000) for _ in range(3)]
        ends, has_more = await cluster.state.consensual_ends(numbers)
    assert ([*ends], has_more) == (numbers[:2], True)

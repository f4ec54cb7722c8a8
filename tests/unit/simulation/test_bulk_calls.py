"""Under random faults, bulk calls are applied once and in order, and report the truth."""

from collections import Counter
from collections.abc import Iterator
from itertools import permutations
from random import Random
from typing import Any

import pytest

from consensual import Node
from consensual.raft.core.log import Command
from consensual.raft.driver.requests import rounds
from consensual.testing import LinkConditions, Simulation, draw_schedule, schedule_faults
from consensual.testing.invariants.liveness import check_recovery
from tests.soak.stress import TINY_LIMITS
from tests.support.bulk import Report
from tests.support.marks import seeds

SECONDS = 8.0


class Streams:
    """Keeps the numbers that each call has added. Results are texts, which a leader may drop."""

    def __init__(self) -> None:
        self.numbers: dict[str, list[int]] = {}
        self.processors = {'add': self.add}

    def add(self, parameters: list[Any]) -> str:
        name, number = parameters
        self.numbers.setdefault(name, []).append(number)
        return f'{name} {number}'

    def reset(self) -> None:
        self.numbers = {}

    def snapshot(self) -> Any:
        return {name: [*numbers] for name, numbers in self.numbers.items()}

    def restore(self, value: Any) -> None:
        self.numbers = {name: [*numbers] for name, numbers in value.items()}


def simulate(seed: int) -> Counter[str]:
    """Start bulk calls on random nodes during faults, and check them; count how they ended."""
    random, reports = Random(seed), dict[str, Report]()

    async def call(node: Node, name: str, length: int, timeout: float) -> None:
        commands = (('add', [name, number]) for number in range(length))
        report = await reports[name].fill(node.execute_many(commands, timeout=timeout))
        assert report.error is not None or len(report.results) == length

    def start(name: str) -> None:
        if simulation.running:
            node, reports[name] = random.choice(simulation.running), Report()
            work = call(node.node, name, random.randint(1, 40), random.choice((0.3, 2.0, 10.0)))
            calls.append(node.spawn(name, work))

    calls: list[Any] = []
    every = random.choice((10, 50, 10_000))
    with Simulation(Streams, seed=seed, snapshot_every=every, write_time=0.02) as simulation:
        names = 'session_limit', 'result_limit', 'batch_length', 'uncommitted_limit'
        chosen = [name for name in (*names, 'message_limit') if random.random() < 0.6]
        simulation.world.limits = {name: random.choice(TINY_LIMITS[name]) for name in chosen}
        simulation.start_cluster(3)
        schedule_faults(simulation, draw_schedule(random, simulation.names, SECONDS))
        for number in range(20):
            simulation.timeline.call_later(random.uniform(0, SECONDS), start, f'call {number}')
        simulation.run(SECONDS)
        simulation.heal()
        simulation.run_until(lambda: all(each.is_done for each in calls))
        check_recovery(simulation)
        final = max(simulation, key=lambda node: node.status.applied_index).machine.numbers
        assert not [each.error for each in calls if isinstance(each.error, AssertionError)]
        for name, report in reports.items():
            report.check(final.get(name, []))
            assert report.results == [f'{name} {n}' for n in range(len(report.results))]
    return Counter(map(ending_of, reports.values()))


def ending_of(report: Report) -> str:
    if not report.is_over:
        return 'crashed'
    return 'complete' if report.error is None else 'unknown' if report.unknown else 'not sent'


@pytest.mark.parametrize('seed', seeds(quick=1, more=4, total=8))
@pytest.mark.more
def test_bulk_calls_are_applied_once_and_in_order(seed: int) -> None:
    simulate(seed)


@pytest.mark.long
def test_many_seeds_reach_each_ending() -> None:
    endings = sum(map(simulate, range(8, 208)), Counter[str]())
    print(dict(endings))  # noqa: T201 - shown by `pytest -s`
    assert endings.keys() == {'complete', 'unknown', 'not sent', 'crashed'}


@pytest.mark.more
def test_simulation_finds_a_retry_that_lacks_the_first_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pack = rounds.pack
    seen: set[Command] = set()

    def without_first(payloads: list[Command], *limits: int) -> Any:
        is_retry = payloads[0] in seen and len(payloads) > 1
        seen.symmetric_difference_update(payloads[:1])
        return pack(payloads[is_retry:], *limits)

    def simulations() -> Iterator[Counter[str]]:
        for seed in range(20):
            seen.clear()
            yield simulate(seed)

    monkeypatch.setattr(rounds, 'pack', without_first)
    with pytest.raises(AssertionError, match='out of order'):
        [*simulations()]


@pytest.mark.more
def test_applied_calls_that_are_resent_to_a_distant_follower_end_together() -> None:
    """With a round trip to the leader for each call, most of them would time out."""

    def add(name: str) -> Any:
        return client.call(Report().fill(client.execute_many([('add', [name, 0])])))

    names = [str(number) for number in range(200)]
    with Simulation(Streams, is_watched=False, is_traced=False) as simulation:
        leader, _, _ = simulation.start_cluster(3)
        client = simulation.client()
        add('first').result()
        simulation.run(1)
        for link in permutations(simulation.names, 2):
            simulation.network.disturb(LinkConditions(delay=0.04), *link)
        simulation.network.cut([(leader.name, client.name)])  # only the responses are lost
        calls = [add(name) for name in names]
        assert [call.result().results for call in calls] == [[f'{name} 0'] for name in names]
        assert leader.machine.numbers == {name: [0] for name in ['first', *names]}

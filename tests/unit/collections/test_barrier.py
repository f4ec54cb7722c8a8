"""A round of a `Barrier` opens only for callers that were all there at one moment."""

import asyncio
from collections import Counter

import pytest

from consensual import Lease, direct
from consensual.collections import Barrier
from consensual.raft import RELEASE
from consensual.testing import Simulation, check_commands
from tests.support.objects.clusters import three_nodes, use_protocol
from tests.support.objects.shelf import in_virtual_time

A, B, C, D = map(Lease, range(1, 5))


def answer(barrier: Barrier, lease: Lease) -> int | None:
    return direct(barrier.answer_roll_call)(lease, barrier.roll_call)


def full_barrier() -> Barrier:
    barrier = Barrier(2)
    for lease in A, B:
        direct(barrier.enter_round)(lease)
    return barrier


@pytest.mark.more
def test_restarted_caller_waits_for_another_one_and_not_for_its_dead_self() -> None:
    passed: list[int] = []

    async def wait(barrier: Barrier) -> None:
        passed.append(await barrier.wait())

    with Simulation(lambda: Barrier(2), seed=1, is_traced=False) as simulation:
        other, node, _ = simulation.start_cluster(3)
        node.spawn('wait', wait(node.machine))
        simulation.run(1)
        node.restart()
        simulation.run(1)
        node.spawn('wait', wait(node.machine))
        simulation.run(2)
        assert passed == []
        other.spawn('wait', wait(other.machine))
        simulation.run(10)
        assert passed == [0, 0]


def test_last_arrival_must_confirm_too() -> None:
    """Its command may have been on its way when it died."""
    barrier = full_barrier()
    assert [answer(barrier, each) for each in (A, A, B, A)] == [None, None, 0, 0]


def test_answer_from_before_the_last_arrival_does_not_count() -> None:
    barrier = full_barrier()
    earlier = barrier.roll_call
    answer(barrier, A)
    direct(barrier.take_back)(B)
    direct(barrier.enter_round)(C)
    direct(barrier.answer_roll_call)(A, earlier)
    assert [answer(barrier, C), answer(barrier, A)] == [None, 0]


def test_old_caller_counts_as_confirmed_and_a_surplus_one_stays_for_the_next_round() -> None:
    barrier = full_barrier()
    assert direct(barrier.arrive)(C) == 0
    assert [answer(barrier, B), answer(barrier, A)] == [0, None]
    assert direct(barrier.arrive)(D) == 1
    assert (barrier.round, answer(barrier, A), barrier.count) == (1, 1, 0)


@pytest.mark.parametrize('protocol', [3, 4, RELEASE])
@in_virtual_time
@pytest.mark.more
async def test_crowd_passes_in_full_rounds_without_a_delay(protocol: int, monkeypatch) -> None:
    use_protocol(monkeypatch, protocol)
    async with three_nodes(lambda: Barrier(3)) as nodes:
        await asyncio.sleep(0.1)
        numbers = await asyncio.gather(*(each.state.wait(timeout=0.5) for each in nodes * 4))
        assert Counter(numbers) == dict.fromkeys(range(4), 3)


@pytest.mark.more
def test_roll_calls_are_deterministic() -> None:
    check_commands(lambda: Barrier(2), [('arrive', A), 'wait', 'wait'])

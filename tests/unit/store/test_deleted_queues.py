"""The ids of a deleted queue are never used again, or a `wait` would get another job."""

import pytest

from tests.unit.store.simulated import run, simulate


@pytest.mark.parametrize('has_snapshot', [False, True])
def test_ids_of_a_deleted_queue_stay_used_after_a_restart(has_snapshot) -> None:
    numbers = []

    async def use_and_delete(client):
        mails = client.queue('mails')
        numbers.append(await mails.put('ann'))
        await mails.cancel(numbers[-1])
        await mails.delete()

    with simulate() as simulation:
        [node] = simulation.start_cluster(1)
        run(simulation, use_and_delete)
        if has_snapshot:
            node.take_snapshot().result()
        node.restart()
        simulation.run(20)  # for the election
        run(simulation, use_and_delete)
    assert numbers == [1, 2]

"""`Lock` in simulated clusters with faults: a lock never has two owners."""

from collections.abc import Callable
from itertools import count, pairwise
from random import Random
from typing import Any

import pytest

from consensual.machines import Lock
from consensual.testing import (
    ClientRequest,
    Clients,
    History,
    Model,
    Returned,
    Simulation,
    check,
    draw_schedule,
    faults,
    models,
    schedule_faults,
)
from consensual.testing.invariants.liveness import check_recovery
from tests.support.marks import seeds

SECONDS = 20.0


class LockModel(models.Lock):
    """The lock model of the testing kit, adapted to the results of `Lock`.

    In the model, locks are not reentrant. Therefore each `acquire` has a new owner.
    """

    def allows(self, request: Any, expected: Any, output: Any) -> bool:  # noqa: ARG002
        return bool(self.is_successful(output) == expected)

    def is_reading(self, request: Any, output: Any) -> bool:
        return super().is_reading(request, self.is_successful(output))

    def is_successful(self, output: Any) -> bool:
        """Return the result in the form that the model of the testing kit has."""
        return bool(output['acquired'] if 'acquired' in output else output['released'])


def request_generator(
    history: History, ttl: float, releases: float, action: str
) -> Callable[[Random], ClientRequest]:
    """Return a function that draws requests.

    Each `acquire` has a new owner, and each `release` has a token that was returned recently. The
    probability of a release is `releases`.

    action: `acquire`, or `join_queue` in place of it.
    """
    numbers = count()

    def draw(random: Random) -> ClientRequest:
        name = random.choice('ab')
        # Also a refused `acquire` returns the present owner and its token.
        answers = [
            operation.outcome.value
            for operation in history
            if operation.request[:2] == ('acquire', name)
            and isinstance(operation.outcome, Returned)
        ]
        if answers and random.random() < releases:
            answer = random.choice(answers[-3:])
            # The history records this tuple. The model knows owners, but no tokens.
            request = 'release', name, answer['owner']
            return ClientRequest('release', {'name': name, 'token': answer['token']}, request)
        owner = f'owner {next(numbers)}'
        parameters = {'name': name, 'owner': owner, 'ttl': ttl}
        return ClientRequest(action, parameters, ('acquire', name, owner))

    return draw


def run_with_faults(seed: int, ttl: float, releases: float, action: str = 'acquire') -> History:
    """Run clients and random faults, but keep the clocks correct; return the history."""
    schedule = [
        each
        for each in draw_schedule(Random(seed), ['n1', 'n2', 'n3'], SECONDS)
        if not isinstance(each.fault, faults.SetClockRate)
    ]
    with Simulation(Lock, seed=seed, snapshot_every=10, is_traced=False) as simulation:
        simulation.start_cluster(3)
        clients = Clients(
            simulation, request_generator(simulation.history, ttl, releases, action), pause=0.3
        )
        schedule_faults(simulation, schedule)
        simulation.run(SECONDS)
        clients.stop()
        check_recovery(simulation)
        return simulation.history


@pytest.mark.parametrize('seed', seeds(quick=1, more=4, total=8))
@pytest.mark.more
def test_lock_is_linearizable_under_faults(seed: int) -> None:
    """Each token belongs to one owner. The leases are too long to end during the test."""
    history = run_with_faults(seed, ttl=1e6, releases=0.5)
    model: Model[Any] = LockModel()
    result = check(history, model)
    assert result.is_linearizable, result
    owners = {
        (operation.outcome.value['token'], operation.outcome.value['owner'])
        for operation in history
        if operation.request[0] == 'acquire' and isinstance(operation.outcome, Returned)
    }
    assert len(owners) > 3
    assert len({token for token, _ in owners}) == len(owners)


@pytest.mark.more
@pytest.mark.parametrize('action', [pytest.param('acquire', marks=pytest.mark.more), 'join_queue'])
@pytest.mark.parametrize('seed', seeds(quick=1, more=4, total=8))
def test_lock_is_not_granted_again_before_its_lease_ends(seed: int, action: str) -> None:
    """No lock is released, and no owner that was refused uses its place in the queue.

    So from the call that got a lock to the reply that grants it again, a lease has to pass.
    """
    grants: dict[str, list[tuple[int, float, float]]] = {'a': [], 'b': []}
    for operation in run_with_faults(seed, ttl=2.0, releases=0.0, action=action):
        match operation.outcome:
            case Returned({'acquired': True, 'token': token}):
                name = operation.request[1]
                grants[name].append((token, operation.called, operation.returned))
    for granted in grants.values():
        granted.sort()
        assert granted
        for (_, called, _), (_, _, returned) in pairwise(granted):
            assert returned - called >= 2.0

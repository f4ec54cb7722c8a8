"""pytest plugin: provides the fixture `cluster`, and saves a trace when a test fails.

pytest loads it automatically if the package is installed.
"""

from collections.abc import Callable, Generator, Iterator
from typing import Any, Protocol

import pytest

from consensual.testing.hash_order import find_difference
from consensual.testing.invariants.checker import InvariantViolation
from consensual.testing.simulation.simulated_node import Made
from consensual.testing.simulation.simulation import InvariantsBroken, Simulation

_SIMULATIONS = pytest.StashKey[dict[Simulation, int]]()
"""The key of a test's simulations in its stash, where the hooks below find them.

The dict maps each simulation to the number of its violations that were already reported.
"""


class MakeCluster(Protocol):
    """The type of the fixture `cluster`."""

    def __call__(
        self, make_machine: Callable[[], Made], nodes: int = 3, **options: Any
    ) -> Simulation[Made]:
        """Return a new simulation with one cluster, whose nodes are named n1, n2, ….

        make_machine: returns a new state machine or object for a node; see `Simulation`.
        nodes: the size of the cluster.
        options: further keyword arguments of `Simulation`, such as `seed`.
        """


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[MakeCluster]:
    """Return a function that starts a simulated cluster.

    Example: `simulation = cluster(MyMachine, nodes=5, seed=7)`. Works in ordinary tests and in
    tests of pytest-asyncio, which `await` the calls of nodes. The test fails if an invariant of
    Raft was violated. When the test fails, a trace is saved.
    """
    simulations: dict[Simulation, int] = request.node.stash.setdefault(_SIMULATIONS, {})

    def make(make_machine: Callable[[], Made], nodes: int = 3, **options: Any) -> Simulation[Made]:
        simulation = Simulation(make_machine, **options)
        simulations[simulation] = 0
        simulation.start_cluster(nodes)
        return simulation

    yield make
    try:
        # A fixture may have used the cluster after the test function, for example in `settle`.
        _check_invariants(request.node)
    finally:
        for simulation in simulations:
            simulation.close()


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, Any, Any]:
    """Fail the test if an invariant was violated; save traces if the test fails."""
    try:
        result = yield
    except (Exception, pytest.fail.Exception) as error:  # pytest.fail() raises the latter
        for simulation, file in _simulations_with_names(pyfuncitem):
            simulation.explain(error, file)
            pyfuncitem.stash[_SIMULATIONS][simulation] = len(simulation.broken)
        raise
    _check_invariants(pyfuncitem)
    for simulation, _ in _simulations_with_names(pyfuncitem):
        simulation.remember_commands()
    _check_order_of_sets()
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Generator[None, Any, Any]:
    """Run the check of `hash_order` for simulations that a fixture has closed after the test.

    Otherwise a difference in them would be found later, and fail the next test.
    """
    result = yield
    _check_order_of_sets()
    return result


def _check_invariants(item: pytest.Function) -> None:
    """Raise `InvariantsBroken` for the first simulation with violations that were not reported."""
    for simulation, file in _simulations_with_names(item):
        reported = item.stash[_SIMULATIONS][simulation]
        if len(simulation.broken) > reported:
            item.stash[_SIMULATIONS][simulation] = len(simulation.broken)
            raise InvariantsBroken(simulation.broken[reported:], simulation.leave_trace(file))


def _check_order_of_sets() -> None:
    """Raise `InvariantsBroken` if a command's effect depends on the process; see `hash_order`."""
    difference = find_difference()
    if difference is not None:
        raise InvariantsBroken(
            [InvariantViolation('applied_is_the_same_everywhere', 0.0, difference)]
        )


def _simulations_with_names(item: pytest.Function) -> Iterator[tuple[Simulation, str]]:
    """Yield the test's simulations, each with the name of its trace file."""
    simulations = item.stash.get(_SIMULATIONS, {})
    for number, simulation in enumerate(simulations, 1):
        yield simulation, item.nodeid if number == 1 else f'{item.nodeid}-{number}'

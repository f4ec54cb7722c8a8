"""Commands are applied once, although the leader gives up their results (thesis §6.3)."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensual.raft.core.log import Command
from consensual.raft.core.sessions import Sessions, acknowledge
from consensual.raft.driver.background import results
from consensual.raft.driver.background.results import KeptSize
from consensual.testing.simulation.simulation import Simulation
from tests.soak.cluster import draw_plan, run_plan


@pytest.mark.parametrize(
    'seed', [1, 3, *(pytest.param(seed, marks=pytest.mark.more) for seed in (0, 2))]
)
@pytest.mark.more
def test_commands_are_applied_once_while_results_are_given_up(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Nodes crash and send commands again, and the leader gives up each result at once."""
    given_up: list[int] = []

    def record(session: int, newest: int) -> Command:
        given_up.append(session)
        return acknowledge(session, newest)

    monkeypatch.setattr(results, 'acknowledge', record)
    monkeypatch.setattr(results, 'COUNTED_SIZE', 0)
    plan = draw_plan(seed, 10.0, has_stress=False)
    simulation = plan.simulate()
    simulation.world.limits = {'result_limit': 0}
    assert run_plan(plan, simulation=simulation).broken == []
    assert given_up


def test_command_after_the_results_that_were_given_up_is_still_applied() -> None:
    sessions: Sessions[str] = Sessions()
    sessions.restore(1, 0, {0: 'first', 1: 'second'})
    assert sessions.find(acknowledge(1, newest=1)) is None
    assert sessions.by_id[1].outcomes == {}
    assert sessions.find(Command(1, 1, 0, 'echo', 'null')) is None
    assert sessions.find(Command(1, 2, 0, 'echo', 'null')) is sessions.by_id[1]


class Echo:
    def __init__(self) -> None:
        self.processors = {'echo': lambda text: text}


@pytest.mark.more
def test_acknowledgement_that_waits_in_the_log_is_not_repeated() -> None:
    """Otherwise they fill the log faster than slow followers commit it."""
    with Simulation(Echo, seed=1, write_time=0.2) as simulation:
        simulation.world.limits = {'result_limit': 0, 'message_limit': 1, 'in_flight_limit': 1}
        simulation.start_cluster(('n1', 'n2', 'n3'))
        for number in range(45):
            simulation[f'n{number % 3 + 1}'].execute('echo', f'text {number}', timeout=60.0)
            simulation.run(0.1)
        simulation.run(30.0)
        payloads = [entry.payload for entry in simulation['n1'].disk.contents.entries]
        copies = Counter(
            (each.session, each.sequence)
            for each in payloads
            if isinstance(each, Command) and each.action == '@acknowledge'
        )
        # A second copy is sent if only the first one is left to be applied: it may have been lost.
        assert 1 <= max(copies.values()) <= 2


@given(
    st.lists(st.tuples(st.integers(0, 9), st.integers(0, 9), st.integers(1, 100)), max_size=30),
)
def test_estimated_size_is_never_too_small(commands: list[tuple[int, int, int]]) -> None:
    """It is 0 when the client has acknowledged everything."""
    sessions: Sessions[int] = Sessions()
    sessions.open(1)
    kept = KeptSize()
    for number, lowest, size in commands:
        session = sessions.find(Command(1, number, lowest, '', ''))
        if session is None:
            kept.forget_below(lowest)
        elif number not in session.outcomes:
            session.outcomes[number] = size
            before = kept.size
            assert kept.add(number, lowest, size) == kept.size - before
        assert kept.size >= sum(sessions.by_id[1].outcomes.values())
    kept.forget_below(10)
    assert kept.size == 0

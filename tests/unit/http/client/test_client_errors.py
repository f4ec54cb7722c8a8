"""A client's error describes the whole call, although a node knows only one attempt of it."""

import re

import pytest

from consensual import OutcomeUnknown
from consensual.collections import Counter
from consensual.http.client.errors import reason_of, with_timeout_of_call
from consensual.raft.driver.requests.commands import LOST
from consensual.raft.errors import Overloaded, ProcessorFailed, SessionLost
from consensual.testing import Simulation


@pytest.mark.more
@pytest.mark.parametrize('seed', range(3))
def test_errors_in_an_outage_name_the_timeout_of_the_call_and_one_outcome(seed: int) -> None:
    with Simulation(Counter, seed=seed) as simulation:
        _, *others = simulation.start_cluster(3)
        client = simulation.client('web')
        counter = client.object(Counter)
        client.call(counter.add(1)).result()
        for node in others:
            node.crash()
        for make_call in (lambda: counter.add(1), lambda: counter.add(1), counter.get):
            call = client.call(make_call())
            simulation.run_until(lambda call=call: call.is_done, 30)
            text = str(call.error)
            assert re.findall(r'([\d.]+) s\b', text) == ['5'], text
            assert not (isinstance(call.error, OutcomeUnknown) and 'not applied' in text), text


@pytest.mark.parametrize(
    ('text', 'reason'),
    [
        (
            "'add' timed out after 0.39 s: it is behind; the command was not applied, retry later",
            "'add' timed out after 0.39 s: it is behind",
        ),
        ("'add' was not applied: too many commands; retry later", 'too many commands; retry later'),
        ("'add' was not applied, because x is not active yet: y", 'x is not active yet: y'),
        ('the call was not done: it waits', 'it waits'),
        ('nothing was done: the call has waited for 1.20 s', 'the call has waited for 1.20 s'),
        ('too many calls (9 of 9): nothing was done; wait', 'too many calls (9 of 9); wait'),
    ],
)
def test_refusal_of_a_later_attempt_keeps_only_its_reason(text: str, reason: str) -> None:
    assert reason_of(Overloaded(text)) == reason


@pytest.mark.parametrize(
    ('text', 'expected'),
    [
        ("'add' timed out after 1e-03 s: x took 2 s", "'add' timed out after 5 s: x took 2 s"),
        (
            'timed out: no leader confirmed within 4.5 s',
            'timed out: no leader confirmed within 5 s',
        ),
        ('it is full', 'it is full (the call timed out after 5 s)'),
    ],
)
def test_timeout_of_the_call_replaces_that_of_the_attempt(text: str, expected: str) -> None:
    error = with_timeout_of_call(Overloaded(text), 5.0)
    assert (type(error), str(error)) == (Overloaded, expected)


def test_lost_session_keeps_only_its_reason() -> None:
    for text in LOST.values():
        reason = reason_of(SessionLost(text))
        assert reason in text
        assert reason.startswith('it')
        assert 'applied' not in reason


def test_error_of_a_handler_is_not_changed() -> None:
    error = ProcessorFailed('the payment timed out after 2 s')
    assert with_timeout_of_call(error, 5.0) is error


@pytest.mark.more
def test_error_lists_only_the_latest_former_leaders() -> None:
    with Simulation(Counter, heartbeat=0.5, compares_states=False) as simulation:
        first, second = simulation.start_cluster(2)
        client = simulation.client('web')
        counter = client.object(Counter)
        for number in range(5):
            pod = simulation.add(f'pod{number}')
            assert first.attach_nodes(pod.name).result() is None
            assert first.transfer_leadership(pod.name).result() is None
            client.call(counter.add()).result()
            simulation.run(3)
            pod.crash()
            client.call(counter.add())
            simulation.run(15)
            assert first.detach_nodes(pod.name).result() is None
        first.crash()
        second.crash()
        call = client.call(counter.add())
        assert simulation.run_until(lambda: call.is_done)
        assert set(re.findall(r'pod\d', str(call.error))) <= {'pod3', 'pod4'}
        assert 'n1' in str(call.error)

"""A client's error describes the whole call, although a node knows only one attempt of it."""

import re

import pytest

from consensual import OutcomeUnknown
from consensual.collections import Counter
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

"""consensual gives the recorded answers of etcd. See `recording`; etcd need not be installed."""

import pytest

from tests.system.etcd.comparison import Difference, compare_answers
from tests.system.etcd.examples import EXAMPLES, REFUSED, created, put
from tests.system.etcd.recording import recorded_examples, recorded_sequences
from tests.system.etcd.sequences import Watch
from tests.system.etcd.server import Server


def test_consensual_answers_drawn_sequences_as_etcd_did(consensual: Server) -> None:
    for steps, answers in recorded_sequences():
        compare_answers(steps, answers, consensual.run(steps))


@pytest.mark.parametrize('name', [name for name in EXAMPLES if name not in REFUSED])
def test_consensual_answers_examples_as_etcd_did(consensual: Server, name: str) -> None:
    steps = EXAMPLES[name]
    compare_answers(steps, recorded_examples()[name], consensual.run(steps))


@pytest.mark.parametrize('name', REFUSED)
def test_consensual_refuses_what_only_etcd_accepts(consensual: Server, name: str) -> None:
    """Each of these differences has its reason in `REFUSED`."""
    answers, _ = consensual.run(EXAMPLES[name])
    assert answers[-1][0] == 400


def test_answers_do_not_depend_on_the_previous_sequence(consensual: Server) -> None:
    """The tests share a server, and run in any order. A watch can see the previous clean-up."""
    steps = [put(b'a'), Watch((created(start_revision=1, prev_kv=True),), 2)]
    consensual.run([])
    after_nothing = consensual.run(steps)
    consensual.run([put(b'left behind')])
    assert consensual.run(steps) == after_nothing


def test_another_answer_and_another_order_of_events_are_found() -> None:
    name = 'a watch begins in the past'
    answers, events = recorded_examples()[name]
    for other in ([*answers[:-1], (200, {})], events), (answers, events[::-1]):
        with pytest.raises(Difference):
            compare_answers(EXAMPLES[name], (answers, events), other)

"""Two operations without a pause end like some order of them with a pause."""

import re
from random import Random

import pytest

from tests.unit.simulation.operation_pairs import Pair, all_pairs, find_difference

REFUSALS = {
    'A change of the voters ends the attempt to agree on a snapshot.': (
        r'a:agree.*SnapshotFailed.*the voters have changed',
        Pair('instant', 'b:drop c', '|', 'a:agree'),
    ),
    'Transfers to different nodes contradict each other, and a stopping leader makes one.': (
        r'transfer.*TransferFailed.*leadership is being transferred',
        Pair('instant', 'c:transfer c', '|', 'b:transfer b'),
    ),
    'A leader that was just elected does not know yet which voter could replace it.': (
        r'(transfer|demote a).* ; a:transfer:.*no other voter is ready',
        Pair('lan', 'a:transfer', ';', 'a:transfer'),
    ),
    'An upgrade needs the report of every member, and a member that is restarting gives none.': (
        r'^(?=.*:upgrade)(?=.*c:restart).*NodeUnreachable.*c did not report its version',
        Pair('lan', 'b:upgrade', '|', 'c:restart'),
    ),
    'An agreed snapshot needs every voter, and a voter that is restarting does not reply.': (
        r'a:agree \| c:restart.*SnapshotFailed.*c does not reply',
        Pair('lan', 'a:agree', '|', 'c:restart'),
    ),
    'A node that has just started does not know which entries a snapshot may cover.': (
        r'c:restart ; c:snapshot.*SnapshotFailed.*has just started',
        Pair('instant', 'c:restart', ';', 'c:snapshot'),
    ),
}
"""The refusals that a pause would avoid, by reason: a pattern, and an example."""

PAIRS = [*all_pairs()]
Random(0).shuffle(PAIRS)
PARTS, PARTS_IN_CI = 128, 16


def describe_difference(pair):
    difference = find_difference(pair)
    return difference and f'{pair}: {difference}'


@pytest.mark.parametrize(
    'part',
    [
        pytest.param(part, marks=pytest.mark.more if part < PARTS_IN_CI else pytest.mark.long)
        for part in range(PARTS)
    ],
)
def test_operations_need_no_pause_between_them(part):
    known = '|'.join(pattern for pattern, _ in REFUSALS.values())
    differences = filter(None, map(describe_difference, PAIRS[part::PARTS]))
    assert [text for text in differences if not re.search(known, text)] == []


@pytest.mark.more
@pytest.mark.parametrize(('pattern', 'example'), REFUSALS.values(), ids=range(len(REFUSALS)))
def test_each_listed_refusal_still_occurs(pattern, example):
    assert re.search(pattern, describe_difference(example))

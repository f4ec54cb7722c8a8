"""The quick checks of large JSON parameters agree with a walk through the value."""

import json
from random import Random
from typing import Any

import pytest

from consensual.raft.commands import parameters
from consensual.raft.errors import InvalidParameters
from tests.support.work import count_calls


def depth_of(value: Any) -> int:
    if not isinstance(value, list | tuple | dict) or not value:
        return 0
    return 1 + max(map(depth_of, value.values() if isinstance(value, dict) else value))


@pytest.mark.parametrize('seed', range(20))
def test_depth_limit_is_exact_whatever_the_strings_contain(seed: int) -> None:
    random = Random(seed)
    alphabet = random.choice(['[]{} a', '[]{} a"\\'])
    value = random.choice([[], {}, 0])
    for _ in range(103):
        text = ''.join(random.choices(alphabet, k=random.randrange(5)))
        value = random.choice([[text, value], (value, []), {text: value}])
        if (depth := depth_of(value)) < 99:
            continue
        encoded = json.dumps(value).replace('[]', random.choice(['[]', '[ ]']))
        if depth <= parameters.DEPTH_LIMIT:
            assert parameters.check('add', encoded) == encoded
        else:
            with pytest.raises(InvalidParameters, match='nested too deeply'):
                parameters.check('add', encoded)


def test_rows_are_checked_without_a_call_for_each_cell() -> None:
    rows = [tuple(range(100))] * 100
    with count_calls() as calls:
        parameters.encode('add', rows)
    assert calls[0] < 1000


def test_invalid_cell_among_valid_rows_is_named() -> None:
    with pytest.raises(InvalidParameters, match=r'value\[1\]\[0\] is \{3\}'):
        parameters.encode('add', [(1, 2), ({3}, 4)])

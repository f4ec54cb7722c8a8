"""`fingerprint`: equal values have equal texts, also if they are of different types."""

from collections import OrderedDict, defaultdict
from typing import Any

import pytest

from consensual.testing.invariants.fingerprint import (
    KEPT_LENGTH,
    LENGTH_LIMIT,
    contrast,
    fingerprint,
    fingerprint_of_state,
)


@pytest.mark.parametrize('text', ['short', 'x' * LENGTH_LIMIT, 'long' * LENGTH_LIMIT])
@pytest.mark.parametrize('type_', [defaultdict, OrderedDict])
def test_all_dicts_with_the_same_items_are_equal(text: str, type_: type[dict[str, Any]]) -> None:
    """A state machine may keep its state in another type than the one that JSON is decoded to."""
    other = type_()
    other.update(b=[1], a=text)
    assert fingerprint(other) == fingerprint({'a': text, 'b': [1]})


def test_long_texts_with_different_ends_differ() -> None:
    """Both begin with the same characters, and have the same length."""
    one, other = ({'key': 'x' * 2 * LENGTH_LIMIT + end} for end in 'ab')
    assert fingerprint(one) != fingerprint(other)
    assert fingerprint(one['key']) != fingerprint(other['key'])


LONG = ['x'] * KEPT_LENGTH


@pytest.mark.parametrize(
    'state',
    [
        {},
        LONG,
        {'b': LONG, 'ä"': 1.0, 'text': 'y' * KEPT_LENGTH},
        {'object': {'': {'a': (1, 2)}, 'jobs.': {'z': LONG, 'a': {2: 1}}}, '@locks.': {}},
        {2: LONG, 1: None},
        {'mixed': {1: LONG, 'a': object()}},
        dict.fromkeys(map(str, range(KEPT_LENGTH))),
    ],
    ids=lambda _: '',
)
def test_fingerprint_of_a_state_does_not_depend_on_the_earlier_one(state: object) -> None:
    for earlier in None, fingerprint_of_state({'a': LONG}):
        assert fingerprint_of_state(state, earlier) == fingerprint(state)


def test_state_that_is_kept_whole_can_be_contrasted_with_a_large_one() -> None:
    """The attribute a is long and equal, so only the large state has a summary of it."""
    small = {'a': ['x'] * LENGTH_LIMIT, 'b': []}
    texts = contrast(fingerprint_of_state(small), fingerprint_of_state(small | {'b': LONG}))
    assert texts[0] == "[] at ['b']"

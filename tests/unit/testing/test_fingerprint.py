"""`fingerprint`: equal values have equal texts, also if they are of different types."""

from collections import OrderedDict, defaultdict
from typing import Any

import pytest

from consensual.testing.invariants.fingerprint import LENGTH_LIMIT, fingerprint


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

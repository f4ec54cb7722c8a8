"""Tests in the style of the manual find six common bugs, and pass once these are repaired."""

import pytest

from tests.integration.testing.six_bugs import BUGS, search

pytestmark = pytest.mark.more


@pytest.mark.parametrize('name', BUGS)
def test_bug_is_found(name: str) -> None:
    """The rarest bug shows in about one of 20 examples, so the test needs no lucky seed."""
    found = search(BUGS[name], is_right=False, number=0, examples=200)
    assert BUGS[name].message in str(found.error)
    BUGS[name].right(*found.example)


@pytest.mark.parametrize('name', BUGS)
def test_right_form_passes(name: str) -> None:
    assert search(BUGS[name], is_right=True, number=0, examples=5).error is None

"""Marks for tests: virtual time, and tests that run only with --more."""

from typing import Any

import pytest

in_virtual_time = [
    pytest.mark.asyncio,
    pytest.mark.looptime(end=900, idle_timeout=2, noop_cycles=0),
]
"""Run the tests in virtual time, in which minutes pass in milliseconds.

A test fails after 900 virtual seconds, or when nothing has been scheduled for 2 of them.

By default, looptime runs 42 empty iterations of the loop before each step of its clock, which would
take two thirds of the processor time of an idle cluster.
"""

needs_virtual_time = pytest.mark.needs_virtual_time
"""The test compares exact times. So it cannot run in real time, as with `tests.on_uvloop`."""


def seeds(*, quick: int, total: int, more: int | None = None) -> list[Any]:
    """Return the seeds of a random test. Those from `quick` on run only with --more.

    Those from `more` on run only with --long.
    """
    more = total if more is None else more
    slow = [pytest.param(seed, marks=pytest.mark.more) for seed in range(quick, more)]
    long = [pytest.param(seed, marks=pytest.mark.long) for seed in range(more, total)]
    return [*range(quick), *slow, *long]

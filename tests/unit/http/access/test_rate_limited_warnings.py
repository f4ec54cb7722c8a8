"""Warnings that any request can cause are limited, so that requests cannot fill the log."""

import pytest

from consensual._net.rate_limited_warnings import INTERVAL, RateLimitedWarnings


def test_next_warning_contains_the_number_of_suppressed_ones(
    caplog: pytest.LogCaptureFixture,
) -> None:
    now = 0.0
    warnings = RateLimitedWarnings(lambda: now)
    for _ in range(4):
        warnings.log('refused')
    now = INTERVAL
    warnings.log('refused')
    now = 2 * INTERVAL
    warnings.log('refused')
    assert caplog.messages == [
        'refused',
        'refused (warnings suppressed before this one: 3)',
        'refused',
    ]

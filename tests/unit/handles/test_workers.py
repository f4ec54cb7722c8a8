"""The helpers for worker methods, used outside such a method."""

import asyncio
from inspect import CORO_CLOSED, getcoroutinestate
from unittest.mock import Mock

import pytest

from consensual import end_lease_after
from consensual.collections import Queue


def test_report_for_an_object_that_is_no_proxy_is_refused_and_closed() -> None:
    report = asyncio.sleep(0)
    with pytest.raises(TypeError, match='@at_caller'):
        end_lease_after(Queue(), Mock(), report)
    assert getcoroutinestate(report) == CORO_CLOSED

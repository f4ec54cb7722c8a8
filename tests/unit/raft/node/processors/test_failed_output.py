"""An error of `print` in a command is an error like any other: the library patches no stream."""

import asyncio
import io
import sys

import pytest

from tests.support.marks import in_virtual_time
from tests.unit.raft.node.diverging import NOTICED, Counters

pytestmark = in_virtual_time


async def test_node_whose_print_fails_differs_and_stops(monkeypatch: pytest.MonkeyPatch) -> None:
    closed = io.StringIO()
    closed.close()
    monkeypatch.setattr(sys, 'stdout', closed)
    async with Counters() as cluster:
        cluster.counters['c'].fault = print
        assert await cluster['a'].execute('count') == 1
        await asyncio.sleep(NOTICED)
        assert [cluster.counters[name].value for name in 'abc'] == [1, 1, 0]
        assert cluster.failed == 'c'

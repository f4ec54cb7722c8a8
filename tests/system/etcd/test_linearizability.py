"""Concurrent gets and puts by grpcio, on three processes whose leaders are killed and frozen."""

import asyncio
import signal
from collections import Counter
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest
from grpc import aio

from consensual.etcd.grpc.messages import METHODS, class_of
from consensual.testing import History, check
from consensual.testing.linearizability.check import Violation
from consensual.testing.linearizability.history import Operation, Returned
from consensual.testing.models import KeyValue
from tests.support.etcd.grpc_connection import OPTIONS
from tests.support.waiting import until
from tests.system.etcd.nodes import TIMEOUT, Nodes

pytestmark = [pytest.mark.more, pytest.mark.asyncio]

CALLERS_PER_NODE, KEYS, CALLS_PER_PHASE = 8, 'wxyz', 60


class Load:
    """Callers that each stay with one node, so that a deposed leader is asked, too."""

    def __init__(self) -> None:
        self.history = History()
        self.is_running = True
        self._successes: Counter[int] = Counter()  # by node

    async def run_caller(self, node: int, channel: aio.Channel, name: str) -> None:
        random = Random(name)
        while self.is_running:
            await channel.channel_ready()
            key = random.choice(KEYS)
            if random.random() < 0.25:
                value = str(len(self.history))
                request, call = ('put', key, value), put(channel, key, value)
            else:
                request, call = ('get', key), get(channel, key)
            with suppress(aio.AioRpcError):  # it is recorded with an unknown outcome
                await self.history.record(name, request, call)
                self._successes[node] += 1

    async def until_served_by(self, nodes: set[int]) -> None:
        self._successes.clear()
        await until(lambda: all(self._successes[node] >= CALLS_PER_PHASE for node in nodes))


async def ask(channel: aio.Channel, name: str, **fields: bytes) -> Any:
    path = f'/etcdserverpb.KV/{name}'
    request = class_of(METHODS[path].request)(**fields).SerializeToString()
    response = await channel.unary_unary(path)(request, timeout=TIMEOUT)
    return class_of(METHODS[path].response).FromString(response)


async def put(channel: aio.Channel, key: str, value: str) -> None:
    await ask(channel, 'Put', key=key.encode(), value=value.encode())


async def get(channel: aio.Channel, key: str) -> str | None:
    response = await ask(channel, 'Range', key=key.encode())
    return response.kvs[0].value.decode() if response.kvs else None


async def kill_and_freeze(nodes: Nodes, load: Load, channels: list[aio.Channel]) -> None:
    everyone = set(nodes.processes)
    await load.until_served_by(everyone)
    leader = await asyncio.to_thread(nodes.leader)
    nodes.kill(leader)
    await load.until_served_by(everyone - {leader})
    nodes.start(leader)
    await load.until_served_by(everyone)

    leader = await asyncio.to_thread(nodes.leader)
    nodes.processes[leader].send_signal(signal.SIGSTOP)
    await load.until_served_by(everyone - {leader})
    # These gets start after writes that the frozen leader has missed.
    gets = [load.history.record('late', ('get', key), get(channels[leader], key)) for key in KEYS]
    late_gets = asyncio.gather(*gets, return_exceptions=True)
    await load.until_served_by(everyone - {leader})
    nodes.processes[leader].send_signal(signal.SIGCONT)
    await late_gets
    await load.until_served_by(everyone)


def with_a_stale_get(history: History) -> list[Operation]:
    """Return a copy in which a get misses a put that was completed before it."""
    done = [each for each in history if isinstance(each.outcome, Returned)]
    write = next(each for each in done if each.request[0] == 'put')
    request = 'get', write.request[1]
    read = next(each for each in done if each.request == request and each.called > write.returned)
    return [replace(each, outcome=Returned(None)) if each is read else each for each in history]


@pytest.mark.skipif(not hasattr(signal, 'SIGSTOP'), reason='processes cannot be frozen')
@pytest.mark.parametrize('rounds', [1, pytest.param(8, marks=pytest.mark.long)])
async def test_history_is_linearizable_while_leaders_fail(rounds: int, tmp_path: Path) -> None:
    load = Load()
    options = (*OPTIONS, ('grpc.max_reconnect_backoff_ms', 200))
    async with AsyncExitStack() as stack:
        nodes = stack.enter_context(Nodes(tmp_path))
        channels = [
            await stack.enter_async_context(aio.insecure_channel(endpoint, options))
            for endpoint in nodes.endpoints
        ]
        async with asyncio.TaskGroup() as callers:
            for node, channel in enumerate(channels):
                for number in range(CALLERS_PER_NODE):
                    callers.create_task(load.run_caller(node, channel, f'{node}.{number}'))
            for _ in range(rounds):
                await kill_and_freeze(nodes, load, channels)
            load.is_running = False
    load.history.save(tmp_path / 'history.jsonl')
    result = check(load.history, KeyValue())
    assert result.is_linearizable, result
    assert isinstance(check(with_a_stale_get(load.history), KeyValue()), Violation)
    assert [n for n in range(3) if 'Traceback' in nodes.log_of(n).read_text()] == []

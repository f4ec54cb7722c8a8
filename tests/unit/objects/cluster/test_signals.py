"""SIGTERM during a command: most programs call `sys.exit` in the handler."""

import asyncio
import signal
import sys
from dataclasses import dataclass, field

import pytest

from consensual.objects import command
from consensual.raft.errors import ProcessorFailed
from tests.support.objects.clusters import one_node


@dataclass
class Numbers:
    items: list[int] = field(default_factory=list)

    @command
    def fill(self) -> None:
        self.items.append(1)
        signal.raise_signal(signal.SIGTERM)
        self.items.append(2)

    @command
    def exit(self) -> None:
        sys.exit(3)


def test_exit_by_a_signal_ends_the_process_and_is_no_outcome() -> None:
    """The other nodes have the whole command, so this one must not go on with half of it."""
    failures = []

    async def run() -> None:
        async with one_node(Numbers()) as cluster:
            try:
                await cluster.state.fill()
            finally:  # `asyncio.run` cancels what still runs
                failures.append(cluster.node.status.failure)

    before = signal.signal(signal.SIGTERM, lambda *_: sys.exit(4))
    try:
        with pytest.raises(SystemExit, match='4'):
            asyncio.run(run())
    finally:
        signal.signal(signal.SIGTERM, before)
    assert [str(each).partition(':')[0] for each in failures] == ['InvariantViolated']


def test_exit_by_the_command_itself_is_its_outcome() -> None:
    async def run() -> None:
        async with one_node(Numbers()) as cluster:
            with pytest.raises(ProcessorFailed, match=r'SystemExit\(3\)'):
                await cluster.state.exit()

    asyncio.run(run())

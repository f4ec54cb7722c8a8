"""Ctrl-C can arrive anywhere in the applier. The node may stop, but never repeats a command."""

import asyncio
import sys
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from consensual.raft import Node, communication
from consensual.raft.driver import apply
from consensual.raft.errors import ConsensualError
from tests.support.cluster import url_of
from tests.unit.raft.node.nesting_loop import NestingLoop

APPLIER = str(Path(apply.__file__).parent)


def run_despite_interrupts(loop, call):
    task = loop.create_task(call)
    while not task.done():
        with suppress(KeyboardInterrupt):
            loop.run_until_complete(task)


def apply_with_an_interrupt(point):
    """Interrupt the call of a function in the applier's package, by its number.

    Returns the applied commands, or None if there are not so many calls.
    """
    applied, calls = [], count()

    async def add(number):
        await asyncio.sleep(0)
        applied.append(number)

    async def send(*numbers):
        with suppress(ConsensualError):
            await node.start()
            await asyncio.gather(*(node.enqueue('add', number) for number in numbers))

    def interrupt(frame, *_):
        if frame.f_code.co_filename.startswith(APPLIER) and next(calls) == point:
            raise KeyboardInterrupt

    loop, tracer = NestingLoop(), sys.gettrace()
    loop.set_exception_handler(lambda *_: None)  # asyncio reports the interrupted task
    node = Node.from_url(url_of('a'), sender=communication.Sender([], {}), processors={'add': add})
    try:
        loop.run_until_complete(node.solo())
        loop.run_until_complete(send(0))
        sys.settrace(interrupt)
        run_despite_interrupts(loop, send(1, 2))
        sys.settrace(tracer)
        run_despite_interrupts(loop, send(3))
        loop.run_until_complete(node.stop())
    finally:
        sys.settrace(tracer)
        loop.close()
    return applied if next(calls) > point else None


@pytest.mark.more
@pytest.mark.filterwarnings('ignore:coroutine .* was never awaited')
def test_async_command_is_not_repeated_after_ctrl_c():
    for point in count():
        if (applied := apply_with_an_interrupt(point)) is None:
            break
        assert len({*applied}) == len(applied), point
    assert point > 50

"""A state machine with costly commands, and a rush of callers."""

import asyncio

from consensual.raft import CommandHandler
from consensual.raft.errors import ConsensualError
from tests.support.ledger import Ledger

COST = 0.05
"""Seconds of the command 'work', so a node applies 20 a second."""


class Workshop(Ledger):
    def __init__(self):
        super().__init__()
        self.processors |= {'work': self.work, 'finish': CommandHandler(str, urgent=True)}

    async def work(self, seconds):
        await asyncio.sleep(seconds)
        return self.add(seconds)


async def outcome_of(call):
    try:
        await call
    except ConsensualError as error:
        return type(error).__name__
    return 'done'


async def rush(make_call, rate, seconds):
    """Start calls at a rate, whatever becomes of the earlier ones. Return their tasks."""
    calls = []
    for _ in range(10 * seconds):
        calls += [asyncio.create_task(outcome_of(make_call())) for _ in range(rate // 10)]
        await asyncio.sleep(0.1)
    return calls

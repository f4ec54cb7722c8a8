"""Trials of the examples that are whole programs, in which each process runs a node."""

import asyncio
from functools import partial
from typing import Any

from consensual import retry_temporary
from consensual.collections import Queue
from tests.integration.examples.trial import NODES, Bug, Trial


class WorkQueue(Trial):
    """Each mail is sent."""

    sources = ('examples/work_queue.py',)
    hosts = NODES
    has_callback = True
    recovery = 150
    limits = {'callback raises for 15 min': 'After five attempts, it waits'}
    bugs = (Bug(', time_limit=60', '', 'callback hangs'),)

    def state(self) -> object:
        return Queue[self.code.Mail]()

    async def main(self, _: Any, name: str) -> None:
        self.code.send = self.send
        await self.code.main(name, [])

    async def send(self, mail: Any) -> None:
        await self.callback()
        self.print(mail.to)

    async def use(self, client: Any) -> None:
        for name in 'ann', 'bob':
            await retry_temporary(partial(client.execute_when, 'put', {'item': {'to': name}}))
            await asyncio.sleep(0.4)

    def check(self) -> None:
        sent = {line.text for line in self.lines}
        assert sent == {'ann', 'bob'}, f'{sent=}'

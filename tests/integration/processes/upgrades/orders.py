"""A program in two versions, for `test_upgrade`. Each process sends commands all the time.

It prints each order that was acknowledged, after what was new in the call. With the version
`report`, it sends no commands, and prints how often each order was applied.
"""

import asyncio
import signal
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from enum import Enum
from itertools import cycle
from typing import Any

from consensual import Cluster, command, context, query
from consensual.raft.errors import ClusterError, NotInUse, OutcomeUnknown

CALLERS = 4
PAUSE = 0.01
"""Seconds that a caller waits between two orders."""


class OldSize(Enum):
    SMALL = 'small'


@dataclass(frozen=True)
class OldParcel:
    order: str
    size: OldSize = OldSize.SMALL


@dataclass
class Old:
    orders: dict[str, int] = field(default_factory=dict)
    parcels: set[OldParcel] = field(default_factory=set)

    @command
    def add(self, order: str, parcel: OldParcel | None = None) -> None:
        self.orders[order] = self.orders.get(order, 0) + 1
        if parcel is not None:
            self.parcels.add(parcel)


class Size(Enum):
    SMALL = 'small'
    LARGE = 'large'  # new


@dataclass(frozen=True)
class Parcel:
    order: str
    size: Size = Size.SMALL
    note: str = ''  # new


CHANGE = 'large parcels need a note'


@dataclass
class New:
    orders: dict[str, int] = field(default_factory=dict)
    parcels: set[Parcel] = field(default_factory=set)
    pieces: int = 0  # new

    @command
    def add(self, order: str, parcel: Parcel | None = None, pieces: int = 1) -> None:
        self.orders[order] = self.orders.get(order, 0) + 1
        if CHANGE in context().changes:
            self.pieces += pieces
        if parcel is not None:
            if CHANGE in context().changes and parcel.size is Size.LARGE and not parcel.note:
                parcel = replace(parcel, note='large')
            self.parcels.add(parcel)

    @command
    def add_all(self, orders: list[str]) -> None:  # new
        for order in orders:
            self.orders[order] = self.orders.get(order, 0) + 1

    @query
    def all(self) -> dict[str, int]:
        return self.orders

    @query
    def notes(self) -> set[str]:
        return {parcel.note for parcel in self.parcels}


NEW_CALLS: dict[str, Callable[[Any, str], Awaitable[None]]] = {
    'command': lambda state, order: state.add_all([order]),
    'parameter': lambda state, order: state.add(order, pieces=2),
    'field': lambda state, order: state.add(order, Parcel(order, note='new')),
    'member': lambda state, order: state.add(order, Parcel(order, Size.LARGE)),
}
"""Calls that use something new, by what it is."""


def report(*words: object) -> None:
    """Print a line. It is written at once, so a killed process leaves no part of a line."""
    sys.stdout.write(' '.join(map(str, words)) + '\n')
    sys.stdout.flush()


async def main(data: str, url: str, *others: str) -> None:
    *peers, version = others
    state, changes = (Old(), []) if version == 'old' else (New(), [CHANGE])
    async with Cluster(url, peers=peers, state=state, data=data, changes=changes) as cluster:
        if version == 'report':
            for order, times in (await state.all()).items():
                report('applied', order, times)
            report('notes', *sorted(await state.notes()))
            found = await cluster.node.verify()
            while found.unverified:  # until all others have started
                await asyncio.sleep(PAUSE)
                found = await cluster.node.verify()
            report('differing', *found.differing)
            await asyncio.Event().wait()  # the other nodes need this one
        async with asyncio.TaskGroup() as callers:
            for caller in range(CALLERS):
                callers.create_task(send_orders(cluster, f'{url}-{version}-{caller}'))


async def send_orders(cluster: Cluster[Any], name: str) -> None:
    """Send one order after another. Use what is new as soon as the cluster accepts it."""
    for number, kind in enumerate(cycle(NEW_CALLS)):
        order = f'{name}-{number}'
        try:
            report(await send(cluster.state, kind, order), order)
        except (ClusterError, OutcomeUnknown) as error:
            report('failed', order, repr(error))
        await asyncio.sleep(PAUSE)


async def send(state: Any, kind: str, order: str) -> str:
    """Send an order. Return what was new in the call, or 'nothing'."""
    if isinstance(state, New):
        try:
            await NEW_CALLS[kind](state, order)
        except NotInUse:
            report('refused', kind)
        else:
            return kind
    await state.add(order)
    return 'nothing'


if __name__ == '__main__':
    # A shell starts background jobs with SIGINT ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    asyncio.run(main(*sys.argv[1:]))

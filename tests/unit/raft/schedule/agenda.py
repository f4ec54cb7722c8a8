"""`Agenda`: a state machine that sets timers and uses leases, and clusters of it."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from consensual.raft import CommandHandler, Context, Node
from consensual.raft.records import Command, unpack
from tests.support.cluster import NodeCluster, join


class Agenda:
    """Records what its handlers were called with.

    notes: for each call of `note`: the parameters, the index and the time.
    taken: the leases that `take` was called with, and that have not ended.
    ended: for each handler that ran at the end of a lease: its name and the lease.
    """

    def __init__(self) -> None:
        self.processors: dict[str, Any] = {
            'set': self._set,
            'set_async': self._set_async,
            'cancel': lambda key, *, context: context.cancel(key),
            'note': self._note,
            'note_async': self._note_async,
            'fail': self._fail,
            'take': self._take,
            'end_b': CommandHandler(self._end_b, at_lease_end=True),
            'end_a': CommandHandler(self._end_a, at_lease_end=True),
        }
        self.reset()

    def reset(self) -> None:
        """Forget everything."""
        self.restore([[], [], []])

    def snapshot(self) -> Any:
        """Return a copy of the state."""
        return [[*self.notes], [*self.taken], [*self.ended]]

    def restore(self, value: Any) -> None:
        """Replace the state."""
        self.notes: list[list[Any]] = value[0]
        self.taken: list[int] = value[1]
        self.ended: list[list[Any]] = value[2]

    @property
    def values(self) -> list[Any]:
        """The parameters of the calls of `note`."""
        return [value for value, _, _ in self.notes]

    def _set(self, timers: list[list[Any]], *, context: Context) -> float:
        for seconds, action, value, *key in timers:
            context.call_later(seconds, action, value, key=key[0] if key else None)
        return context.time

    async def _set_async(self, timers: list[list[Any]], *, context: Context) -> float:
        await asyncio.sleep(0.01)
        return self._set(timers, context=context)

    def _note(self, value: Any, *, context: Context) -> None:
        self.notes.append([value, context.index, context.time])

    async def _note_async(self, value: Any, *, context: Context) -> None:
        await asyncio.sleep(0.01)
        self._note(value, context=context)

    def _fail(self, text: str) -> None:
        raise ValueError(text)

    def _take(self, lease: Any, *, context: Context) -> None:
        context.check_lease(lease)
        self.taken.append(lease)

    async def _end_a(self, parameters: Any) -> None:
        await asyncio.sleep(0)
        self.ended.append(['a', parameters['lease']])

    def _end_b(self, parameters: Any) -> None:
        self.ended.append(['b', parameters['lease']])
        self.taken = [lease for lease in self.taken if lease != parameters['lease']]


class Agendas(NodeCluster):
    """A cluster whose nodes have an `Agenda`, or what `make_machine` returns."""

    def __init__(self, make_machine: Callable[[], Any], **options: Any) -> None:
        super().__init__('', **options)
        self.machines: dict[str, Agenda] = {}
        self._make_machine = make_machine

    def make(self, name: str, **options: Any) -> Node:
        """See `NodeCluster.make`."""
        self.machines[name] = options.pop('state_machine', None) or self._make_machine()
        return super().make(name, state_machine=self.machines[name], **options)

    def entries_after(self, name: str, index: int) -> list[list[str]]:
        """Return the names of the commands in each entry after an index, in a node's storage."""
        stored = self.storages[name].copy_after_crash().load()
        entries = stored.entries[index + 1 - stored.first_index :]
        payloads = [entry.payload for entry in entries if type(entry.payload) is Command]
        return [[command.action for command in unpack(payload)] for payload in payloads]

    def last_entry(self, name: str) -> int:
        """Return the index of the last entry in a node's storage."""
        stored = self.storages[name].copy_after_crash().load()
        return int(stored.first_index + len(stored.entries) - 1)


@asynccontextmanager
async def agendas(
    names: str = 'abc', make_machine: Callable[[], Any] = Agenda, **options: Any
) -> AsyncIterator[Agendas]:
    """Run a cluster whose first node leads. options: those of `Node.from_url`."""
    async with Agendas(make_machine, **options) as cluster:
        for name in names:
            cluster.make(name)
        await join(cluster, names)
        yield cluster

"""`TimerLog`: stands in for timers and leases where commands run without a node, in tests."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any

from consensual.raft import Context, parameters
from consensual.raft.interfaces import EncodeCall
from consensual.raft.schedule.manual import ManualScheduler


class TimerLog(ManualScheduler):
    """Records what commands ask of their `Context`. No timer runs, and each lease counts as held.

    encode_call: see `MachineHooks`. Without it, the commands of timers are not recorded.
    events: `(key, time, name, arguments as JSON)` for a new timer; `(key,)` if it is cancelled.
    leases: those that commands have checked, in order.
    ended: the leases that do not count as held.
    """

    def __init__(self, encode_call: EncodeCall | None = None) -> None:
        super().__init__({})
        self._encode = encode_call
        self.events: list[tuple[Any, ...]] = []
        self.leases: dict[int, None] = {}
        self.ended: set[int] = set()

    def command_at(self, context: Context) -> AbstractContextManager[Context]:
        """Run the body as a command with that context. Its flags are added to the library's."""
        self.index, self.term, self.time = context.index - 1, context.term, context.time
        self.changes |= context.changes
        return self.command()

    def call_later(
        self,
        time: float,
        seconds: float,
        action: Any,
        arguments: Sequence[Any],
        keywords: Mapping[str, Any],
        key: str | None,
    ) -> None:
        """Record a timer."""
        call = '', ''
        if isinstance(action, str):
            call = action, parameters.encode(action, arguments[0] if arguments else None)
        elif self._encode is not None:
            call = self._encode(action, arguments, keywords)
        self.events.append((key, time + max(0, seconds), *call))

    def cancel(self, key: str) -> None:
        """Record that a timer is cancelled."""
        self.events.append((key,))

    def check_lease(self, lease: int) -> None:
        """Record a lease. Raise `LeaseLost` if it is in `ended`."""
        if lease in self.ended:
            super().check_lease(lease)
        self.leases[lease] = None

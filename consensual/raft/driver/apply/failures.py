"""Notices that a command fails which had succeeded, so that no snapshot makes its loss final.

An exception is the outcome of a command. But it can come from the process, like a `MemoryError`
when a restart applies the log again. Then the state lacks an acknowledged write, perhaps on all
nodes alike. So from protocol version 4 on, the log records which commands have failed; see
`checksums` for the entries. Example, with the numbers of `Context.index`:

    11  add        succeeded
    12  add        failed
    13  @outcomes  of the commands after 10, up to 12, only 12 has failed

If 11 fails after a restart, it is *lost*. A record names single commands, so it also serves a node
whose snapshot covers a part of its range. If two records cover a command, the first one counts.
"""

import zlib
from collections import deque
from collections.abc import Iterable
from functools import cached_property
from itertools import accumulate, pairwise
from typing import NamedTuple

from msgspec import Struct, json

LIMIT = 100_000
"""Failures that wait for a record. Beyond that, the oldest commands get none."""

ADVICE = (
    'Remove the cause, then start its process again: that applies the log again. To give up the '
    'command instead, run: consensual snapshot --accept, or call operations.accept_state()'
)


class Failure(NamedTuple):
    """A command that has failed on this node.

    number: its `Context.index`. The handlers at the end of a lease share one.
    error: the name of the exception's class.
    """

    number: int
    action: str
    error: str

    def describe_loss(self, node_id: str) -> str:
        """Return a sentence for operators, given that the command had succeeded."""
        return (
            f'The command {self.action!r} with the index {self.number} had succeeded, but raised '
            f'{self.error} on {node_id}. That node may lack a write, so it keeps its log.'
        )


class FailureRecord(Struct, frozen=True, dict=True):
    """Which commands with `after < Context.index <= end` have failed on the node that wrote this.

    gaps: compressed JSON: for each command name, the distances between its failures, from `after`.
    """

    after: int
    end: int
    gaps: bytes

    @cached_property
    def _failed(self) -> dict[str, set[int]]:
        gaps = json.decode(zlib.decompress(self.gaps), type=dict[str, list[int]])
        return {name: {*accumulate(each, initial=self.after)} for name, each in gaps.items()}

    def has_succeeded(self, failure: Failure) -> bool:
        """Return whether this record shows that the command has not failed."""
        is_covered = self.after < failure.number <= self.end
        return is_covered and failure.number not in self._failed.get(failure.action, ())


class Failures:
    """The failures of one node, until the log says whether they were expected.

    lost: the first command that has failed here although it had succeeded.
    """

    def __init__(self) -> None:
        self.lost: Failure | None = None
        self._after = 0  # `_unrecorded` has all failures after this index, in order
        self._unrecorded: deque[Failure] = deque()
        self._ahead: deque[FailureRecord] = deque()  # in the stored log, and not applied yet

    def begin(self, count: int) -> None:
        """Forget the commands up to that `Applier.applied_count`, which need no further check."""
        self.lost, self._after = None, count
        self._unrecorded.clear()

    def expect(self, records: Iterable[FailureRecord]) -> None:
        """Take the records of the stored log: a snapshot can be due before they are applied."""
        self._ahead = deque(records)

    def add(self, number: int, action: str, error: BaseException) -> None:
        """Add a command that has failed just now."""
        failure = Failure(number, action, type(error).__name__)
        self._unrecorded.append(failure)
        if len(self._unrecorded) > LIMIT:
            self._after = self._unrecorded.popleft().number
        self._skip_records_before(number)
        if self._ahead:
            self._judge(failure, self._ahead[0])

    def check(self, record: FailureRecord) -> None:
        """Compare the failures with a record that the node has reached in the log."""
        while self._unrecorded and self._unrecorded[0].number <= record.end:
            self._judge(self._unrecorded.popleft(), record)
        self._after = max(self._after, record.end)
        self._skip_records_before(record.end + 1)

    def _skip_records_before(self, number: int) -> None:
        while self._ahead and self._ahead[0].end < number:
            self._ahead.popleft()

    def _judge(self, failure: Failure, record: FailureRecord) -> None:
        if self.lost is None and record.has_succeeded(failure):
            self.lost = failure

    def record(self, count: int) -> FailureRecord:
        """Return a record of the commands without one, up to that `Applier.applied_count`."""
        numbers: dict[str, list[int]] = {}
        for number, action, _ in self._unrecorded:
            numbers.setdefault(action, [self._after]).append(number)
        gaps = {name: [b - a for a, b in pairwise(each)] for name, each in numbers.items()}
        return FailureRecord(self._after, count, zlib.compress(json.encode(gaps), 1))

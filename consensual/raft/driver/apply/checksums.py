"""Checksums of what commands returned, so that states which differ are noticed within seconds.

Raft gives all nodes the same commands. If a command returns another result on one node, that
node's state probably differs, too. `divergence` adds `@outcomes` entries, which no node applies
(see `checks`). They divide the log into *intervals*, and carry the checksums. Example:

    40  @outcomes  null          ends the interval that started at the last such entry, say 10
    41  put                      belongs to the next interval
    42  @outcomes  [10, 40, …]   the checksums of entries 10 to 40 on the node that wrote this

From protocol version 4 on, entry 40 has a record of the failures instead of null; see `failures`.

Each node computes the same checksums while it applies the log, also after a restart. A node that
has received a snapshot since entry 10 has no checksums of that interval, and compares none.

This runs for every command, so it must be cheap. Numbers and None are only collected, and encoded
many at a time. Any other result is encoded at once. The checksum must not depend on the order of
sets and dicts, and sorting takes many times as long as encoding. So only a short result is sorted.
Of a long one, the length and the sum of the bytes count.

Protocol version 2 sorts every result, and includes the class of an exception. Nodes must do the
same while it is active, or their checksums would differ from those of a node that has only that
version.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Collection
from typing import Any
from zlib import adler32, crc32

from msgspec import Struct, json

from consensual.raft.driver.apply.failures import Failure, FailureRecord, Failures
from consensual.raft.handlers import Outcome, declared_in

CONSTANTS = frozenset({type(None), bool, int, float})
"""Types of results that cannot change later, and that need little memory."""

COMMON_TYPES = frozenset({str, dict, list, tuple})
"""Further frequent types of results. They are known not to be awaitable, which saves a check."""

BATCH_SIZE = 256
"""Number of commands after which the collected results are encoded."""

INTERVALS_KEPT = 4
"""Number of ended intervals that a node keeps, to compare them when another node's sums arrive."""

SHORT = 1024
"""Results of up to this many bytes are sorted."""

_encode = json.Encoder().encode
_encode_sorted = json.Encoder(order='deterministic').encode


class Interval(Struct, frozen=True, array_like=True):
    """The checksums of the outcomes in a part of the log.

    start, end: the indexes of the entries that start and end it.
    sums: for each command name, the CRC-32 of its outcomes.
    """

    start: int
    end: int
    sums: dict[str, int]

    def has_range_of(self, other: 'Interval') -> bool:
        """Return whether both cover the same entries."""
        return (self.start, self.end) == (other.start, other.end)

    def find_differences(self, other: 'Interval') -> list[str]:
        """Return the commands whose checksums differ, sorted."""
        names = self.sums.keys() | other.sums.keys()
        return sorted(name for name in names if self.sums.get(name) != other.sums.get(name))


class OutcomeChecksums:
    """The checksums of one node.

    results: the results that are not in a checksum yet, by command name. Callers may append a
        result directly if its type is in `CONSTANTS`; they must call `add` for any other.
    failures: which commands have failed. Only used if `has_failure_records`.
    changed_result: the end of the latest interval for which a replay has had other checksums than
        the log, and the name of such a command.
    after_snapshot: the checksums from the restored snapshot to the end of its interval.
    uncompared: the names of the commands whose outcomes are left out.
    is_watched: `divergence` knows that there are outcomes to compare.
    on_outcome: called once there are new results and `is_watched` is False, which then turns True.
    on_failure: called for each command that has failed, after `failures` has it.
    on_process_error: called when a command raised an error that may be local, like `MemoryError`.
    """

    def __init__(self) -> None:
        self.uncompared: Collection[str] = ()
        self.results: defaultdict[str, list[Any]] = defaultdict(list)
        self.failures = Failures()
        self.changed_result = 0, ''
        self.after_snapshot: Interval | None = None
        self.has_failure_records = False
        self.is_watched = True
        self.on_outcome: Callable[[], None] = lambda: None
        self.on_process_error: Callable[[], None] = lambda: None
        self.on_failure: Callable[[Failure], None] = lambda _: None
        self._count = 0  # without `results`
        self._sums: dict[str, int] = {}
        self._needs_record = False  # commands of an earlier interval have no failure record yet
        self._batch_end = 0  # the `Applier.applied_count` at which `results` are encoded next
        self._is_protocol_2 = False
        self._start: int | None = None  # None if the node has not applied the whole interval
        self._ended: deque[Interval] = deque(maxlen=INTERVALS_KEPT)

    @property
    def count(self) -> int:
        """How many commands and timers this node has ever applied, without `uncompared` ones."""
        count = self._count
        for action, results in self.results.items():
            if action not in self.uncompared:
                count += len(results)
        return count

    @property
    def is_empty(self) -> bool:
        """Whether no command was applied in this interval, and none waits for a failure record."""
        return not self._sums and not self.results and not self._needs_record

    def add(self, action: str, outcome: Outcome, number: int) -> int:
        """Add the outcome of a command that was applied just now. `number` is its `Context.index`.

        Returns the length of the error text, or of the result as JSON. That is 0 for a number or
        None, and for a result that JSON cannot represent.
        """
        if outcome.error is not None:
            cause = outcome.error.__cause__ or outcome.error
            self.results[action].append(type(cause).__name__ if self._is_protocol_2 else 'failed')
            if action not in self.uncompared:
                if self.has_failure_records:
                    self.failures.add(number, action, cause)
                self.on_failure(Failure(number, action, type(cause).__name__))
            if _is_process_error(cause):
                self.on_process_error()
            return len(str(outcome.error)) + len(declared_in(outcome.error))
        if type(outcome.value) in CONSTANTS:
            self.results[action].append(outcome.value)
            return 0
        try:  # now, because the value can change later
            checksum, size = (_sum_sorted if self._is_protocol_2 else _sum)(outcome.value)
        except Exception:  # noqa: BLE001 - the result is an object of the user; compare its type
            checksum = crc32(type(outcome.value).__name__.encode())
            size = 0
        self.results[action].append(checksum)
        return size

    def end_slice(self, count: int) -> None:
        """Call `on_outcome` if it is due, and encode the results if there are many.

        count: `Applier.applied_count`. The applier calls this whenever it pauses or is done.
        """
        self._drop_uncompared()
        if not self.is_watched and self.results:
            self.is_watched = True
            self.on_outcome()
        if count >= self._batch_end:
            self._batch_end = count + BATCH_SIZE
            self._end_batch()

    def _drop_uncompared(self) -> None:
        for action in self.uncompared:
            self.results.pop(action, None)

    def _end_batch(self) -> None:
        self._drop_uncompared()
        for action, results in self.results.items():
            self._count += len(results)
            try:
                text = _encode(results)[1:-1]
            except (ValueError, OverflowError):
                text = b','.join(map(_encode_number, results))
            # The sum does not depend on where batches end: it is that of '1,2,3,'.
            self._sums[action] = crc32(b',', crc32(text, self._sums.get(action, 0)))
        self.results.clear()

    def begin(self, index: int | None, protocol_version: int) -> None:
        """Drop all checksums and start an interval at `index`. With None, it is never compared.

        protocol_version: the one that is active from now on.
        """
        self._count = self.count
        self._is_protocol_2 = protocol_version == 2
        self._needs_record = self.has_failure_records and index is not None and not self.is_empty
        self.has_failure_records = protocol_version >= 4
        if index is None:  # the state was replaced
            self.changed_result = 0, ''
            self.after_snapshot = None
        self._start = index
        self._batch_end = 0
        self.is_watched = False
        self._sums, self.results = {}, defaultdict(list)
        self._ended.clear()

    def end_interval(self, index: int, *, is_recorded: bool = True) -> None:
        """End the interval at an entry, and start the next one.

        is_recorded: the entry's failure record reaches up to it. That is not so if commands have
            entered the log while the entry was on its way.
        """
        self._end_batch()
        self._needs_record = not is_recorded and bool(self._sums)
        start, self._start = self._start, index
        sums, self._sums = self._sums, {}
        if start is None:
            self.after_snapshot = Interval(0, index, sums)
        elif sums:
            self._ended.append(Interval(start, index, sums))

    @property
    def latest(self) -> Interval | None:
        """The last ended interval that has a command and that this node applied whole, or None.

        Two nodes can end intervals at the same time. Then the second one is empty, and both nodes
        write the checksums of the first one.
        """
        return self._ended[-1] if self._ended else None

    @property
    def ended(self) -> tuple[Interval, ...]:
        """The latest ended intervals that have a command and that this node applied whole."""
        return tuple(self._ended)

    def compare(self, other: Interval) -> list[str]:
        """Return the commands whose checksums differ in `other`; [] if its range is unknown."""
        for own in self._ended:
            if own.has_range_of(other):
                return own.find_differences(other)
        return []


def _sum(value: Any) -> tuple[int, int]:
    """Return a checksum that is the same for equal values, and the size of the value as JSON."""
    text = _encode(value)
    if len(text) <= SHORT:
        try:
            return _sum_sorted(value)
        except TypeError:  # it has keys or items that cannot be sorted
            pass
    # The low half of Adler-32 is the sum of the bytes, modulo 65521 (RFC 1950 §8.2).
    return len(text) << 16 | adler32(text) & 0xFFFF, len(text)


def _sum_sorted(value: Any) -> tuple[int, int]:
    text = _encode_sorted(value)
    return crc32(text), len(text)


def _encode_number(number: Any) -> bytes:
    try:
        return _encode(number)
    except (ValueError, OverflowError):  # it has thousands of digits
        return b'%x' % hash(number)


def _is_process_error(error: BaseException) -> bool:
    """Return whether an exception was probably raised only in this process, and not on all nodes.

    An `OSError` without `errno`, such as `PermissionError('no')`, comes from the handler's code.
    """
    if isinstance(error, OSError):
        return error.errno is not None
    return isinstance(error, MemoryError | RecursionError | SystemExit)


def decode_outcomes(text: str) -> Interval | FailureRecord | None:
    """Return the content of an `@outcomes` entry. Without checksums, it ends an interval."""
    if text.startswith('{'):
        return json.decode(text, type=FailureRecord)
    return json.decode(text, type=Interval | None)

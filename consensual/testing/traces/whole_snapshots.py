"""Reads streamed snapshots into memory, so that the checks of invariants can compare them."""

from weakref import WeakKeyDictionary

from msgspec.structs import replace

from consensual.raft.records import Snapshot, SnapshotData, streamed_data

# Weak, because a storage keeps the chunks of a `SnapshotData` for as long as that object exists.
_first_reads: WeakKeyDictionary[SnapshotData, bytes] = WeakKeyDictionary()


def whole_data(data: bytes) -> bytes:
    """Return a snapshot's data as `bytes`. Streamed data is read only at the first call."""
    source = streamed_data(data)
    if source is None:
        return data
    if source not in _first_reads:
        _first_reads[source] = bytes(source)
    return _first_reads[source]


def whole_snapshot(snapshot: Snapshot | None) -> Snapshot | None:
    """Return the snapshot with its data in memory."""
    return None if snapshot is None else replace(snapshot, data=whole_data(snapshot.data))

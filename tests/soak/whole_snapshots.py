"""`WholeSnapshots`: records a node that streams its snapshots as if they were in memory."""

from typing import TypeVar

from msgspec.structs import replace

from consensual.raft.records import Stored, Write
from consensual.raft.sansio import (
    Effects,
    Event,
    InitialState,
    Recorder,
    Request,
    SnapshotTaken,
    State,
    StreamingRecorder,
    UnreadChunk,
)
from consensual.testing.traces.whole_snapshots import whole_data, whole_snapshot

Record = TypeVar('Record', Stored, Write)


def with_whole_snapshot(record: Record) -> Record:
    """Return the record with the data of its snapshot in memory."""
    return replace(record, snapshot=whole_snapshot(record.snapshot))


class WholeSnapshots(StreamingRecorder):
    """Passes all calls on to another recorder, with `bytes` in place of streamed data."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder

    def begin(self, initial: InitialState, state: State) -> None:
        """See `Recorder`."""
        if initial.stored is not None:
            initial = replace(initial, stored=with_whole_snapshot(initial.stored))
        self._recorder.begin(initial, state)

    def step(self, event: Event, now: float) -> None:
        """See `Recorder`."""
        if type(event) is SnapshotTaken:
            event = replace(event, data=whole_data(event.data))
        self._recorder.step(event, now)

    def take(self, effects: Effects, now: float) -> None:
        """See `Recorder`."""
        whole = replace(
            effects,
            write=None if effects.write is None else with_whole_snapshot(effects.write),
            requests=[_whole_request(request) for request in effects.requests],
            restore_snapshot=whole_snapshot(effects.restore_snapshot),
        )
        self._recorder.take(whole, now)


def _whole_request(request: Request) -> Request:
    if not isinstance(request, UnreadChunk):
        return request
    data = whole_data(request.source.as_field())
    return request.complete(data[request.offset : request.end])

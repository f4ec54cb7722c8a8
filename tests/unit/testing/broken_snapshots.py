"""Test cases for the invariants of snapshots: valid turns, and changes that make them invalid.

A turn is one step of a simulated node, as the invariants see it. `test_invariants` runs the cases.

Most turns are of n1 as the leader of term 2. Its `LOG` has five entries, with the terms 1, 1, 1, 2
and 2. The first one is the configuration with the members n1, n2 and n3; `LESS` is one without n3.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec.structs import replace

from consensual.raft.core.effects import HardState, Write
from consensual.raft.core.log import Entry, NoOp
from consensual.testing.invariants import raft_invariants, snapshot_invariants
from consensual.testing.invariants.records import Turn
from tests.unit.simulation.turns import (
    LESS,
    LOG,
    OTHER,
    acknowledges,
    compacted,
    compacts,
    contents_of,
    entry,
    installs,
    leads,
    loses_entry_5,
    sets,
    snapshot_of,
    turn_of,
)

Cases = dict[Callable[[Any], Any], list[tuple[Callable[[], Any], Any, str]]]
"""For each invariant: a function that returns a turn, a change after which the turn violates the
invariant (None if it does without one), and a part of the expected message."""


def sets_snapshot(**fields: Any) -> Callable[[Turn], None]:
    """Return a function that replaces fields of the snapshot in a turn."""

    def change(turn: Turn) -> None:
        assert turn.state.snapshot is not None
        turn.state.snapshot = replace(turn.state.snapshot, **fields)

    return change


def sets_snapshot_data(data: bytes) -> Callable[[Turn], None]:
    """Return a function that replaces the data of the snapshot in a turn, and their checksum."""
    return sets_snapshot(data=data, checksum=snapshot_of(3, data).checksum)


def acknowledges_compacted_entries() -> Turn:
    """Return a turn in which n1 acknowledges entries that were compacted away from its log."""
    turn = acknowledges(*LOG[3:])
    turn.state.log.compact(5)
    turn.cluster_history.commit(5, LOG[4], term=2)
    return turn


VALID_SNAPSHOT_TURNS: list[tuple[str, Callable[[], Turn]]] = [
    ('has a compacted log', compacted),
    ('has no entries that its snapshot covers', partial(compacted, base=3)),
    ('takes a snapshot', compacts),
    ('installs a snapshot', installs),
    (
        'installs a snapshot over a longer log of another term',
        partial(installs, known=[*LOG[:3], *4 * [entry(1)]]),
    ),
    ('leads with a compacted log', partial(leads, match_index=2, base=3)),
]

INVALID_SNAPSHOT_TURNS: Cases = {
    snapshot_invariants.snapshot_is_of_what_was_applied: [
        (
            compacts,
            sets_snapshot(index=5),
            'has a snapshot up to index 5, but its commit index is only 4',
        ),
        (
            installs,
            lambda turn: turn.cluster_history.committed.pop(5),
            'has a snapshot up to index 5, which is not committed on any node',
        ),
        (
            compacts,
            sets_snapshot(term=2),
            'has a snapshot up to index 3 with term 2 and time 1.0, but the entry there is',
        ),
        (
            compacts,
            sets_snapshot(time=2.0),
            'has a snapshot up to index 3 with term 1 and time 2.0, but the entry there is',
        ),
        (
            compacts,
            sets_snapshot(configuration=entry(1, LESS).payload),
            'from index and term (1, 1), but the committed configuration is',
        ),
        (
            compacts,
            sets_snapshot(configuration_term=2),
            'from index and term (1, 2), but the committed configuration is',
        ),
        (
            compacts,
            lambda turn: (
                turn.cluster_history.committed.pop(2),
                turn.cluster_history.commit(2, entry(1, LESS), term=1),
            ),
            ', at index 2',
        ),
        (
            compacts,
            sets_snapshot(data=b'{"sessions":[],"state":[2]}'),
            'has a snapshot up to index 3 with checksum',
        ),
        (
            compacts,
            sets_snapshot_data(b'{"sessions":[],"state":[2]}'),
            'has a snapshot up to index 3 with the state [2], but the state there was [1]',
        ),
        (
            compacts,
            sets_snapshot_data(b'{"state":[1]}'),
            'has a snapshot up to index 3 that cannot be decoded:',
        ),
        (
            compacts,
            lambda turn: turn.cluster_history.snapshots.update({3: (0, '[{"id":1}]')}),
            'with the sessions [], but an earlier snapshot of that index has [{"id":1}]',
        ),
    ],
    snapshot_invariants.snapshots_never_go_back: [
        (
            compacted,
            sets('previous.snapshot_index', 4),
            'has a snapshot up to index 3, but previously had one up to index 4',
        ),
        (
            installs,
            sets('previous.emitted', 5),
            'is restoring the state at index 5, although index 5 is already applied',
        ),
    ],
    snapshot_invariants.entries_are_dropped_for_a_snapshot: [
        (
            partial(compacted, base=3),
            sets_snapshot(index=2),
            'removed its log up to index 3, but its snapshot ends at 2',
        ),
        (
            turn_of,
            lambda turn: turn.disk.contents.apply(Write(2, log_start=2)),
            'has a log on disk that starts at index 2, but the snapshot on disk ends at 0',
        ),
        (
            compacted,
            lambda turn: turn.cluster_history.commit(
                2, Entry(term=1, time=9.0, payload=NoOp()), term=1
            ),
            'has term and time (1, 1.0) at index 2, where its log begins',
        ),
        (
            compacted,
            lambda turn: turn.cluster_history.committed.pop(2),
            '(1, 1.0) at index 2, where its log begins, but the committed entry there is None',
        ),
    ],
    snapshot_invariants.matching_tail_is_kept: [
        (
            partial(installs, known=LOG),
            None,
            'replaced its log with a snapshot up to index 5, although the log already',
        )
    ],
    raft_invariants.nothing_is_revealed_before_it_is_durable: [
        (
            installs,
            sets('disk.contents', contents_of(LOG[:3], HardState('i1', current_term=2))),
            'acknowledged a snapshot up to 5 before it was durable',
        ),
        (
            acknowledges_compacted_entries,
            loses_entry_5,
            'acknowledged the entry at index 5 before it was durable',
        ),
    ],
    raft_invariants.durable_index_is_on_disk: [
        (
            partial(compacted, base=3),
            lambda turn: (
                setattr(turn.state.durability, 'durable_index', 3),
                setattr(turn.disk, 'contents', contents_of(LOG[:2], turn.disk.hard_state)),
            ),
            'has durable index 3, but that entry is not on its disk',
        ),
        (
            compacted,
            sets('state.durability.durable_index', 6),
            'has durable index 6, but its log ends at index 5',
        ),
    ],
    raft_invariants.match_index_is_on_the_peers_disk: [
        (
            partial(leads, match_index=2, base=3),
            lambda turn: turn.world_history.lost.update({'i2': [contents_of(LOG[:1])]}),
            'whose disk does not have that entry',
        )
    ],
    raft_invariants.committed_entries_stay: [
        (
            installs,
            sets('previous.commit_index', 6),
            'changed its log starting at index 6, but entries up to index 6 are committed',
        )
    ],
    raft_invariants.applied_index_never_goes_back: [
        (
            installs,
            lambda turn: (
                sets('effects.first_committed_index', 4)(turn),
                sets('effects.committed', LOG[3:])(turn),
            ),
            'is applying entries starting at index 4, but the previous entry was at index 5',
        )
    ],
    raft_invariants.committed_is_durable_on_a_quorum: [
        (
            installs,
            lambda turn: turn.cluster_history.committed.pop(5),
            'has commit index 5, which no leader has committed yet',
        )
    ],
    raft_invariants.log_matching: [
        (
            compacted,
            lambda turn: (
                setattr(turn, 'is_new_cluster', True),
                turn.cluster_history.entries.update({(3, 1): (OTHER, 1)}),
            ),
            'at index 3 after an entry of term 1, but another log has',
        )
    ],
}

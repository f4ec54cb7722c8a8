"""Mutants that `python -m tests.soak --lasting` kills."""

from tests.integration.mutants.mutant import Edit, Mutant

PROGRESS = (
    Mutant(
        'replica_gets_snapshots_for_ever',
        Edit(
            'core/snapshots.py',
            'in state.role.peers.values()',
            'in state.role.peers.values() if progress.outgoing or not progress.standing.is_replica',
        ),
        'the leader keeps the entries that a slow replica needs after its snapshot',
        50,
        breaks='replicas_catch_up',
        soak='lasting',
    ),
    Mutant(
        'chunks_are_deleted_while_they_are_sent',
        Edit(
            '../storage/sqlite/writer.py',
            'kept = [*self._lent.values(), staged.pieces]',
            'kept = [staged.pieces]',
        ),
        'a replaced snapshot stays readable while a peer receives it',
        50,
        breaks='file_gives_back_what_was_stored',
        soak='lasting',
    ),
)

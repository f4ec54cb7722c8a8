"""Commitment: when an entry is committed, and when a commit index is up to date (§5.3, §5.4.2)."""

from consensual.raft.core.configuration import Member
from consensual.raft.core.quorum import quorum_value
from consensual.raft.core.roles import Leader
from consensual.raft.core.state import State


def advance_commit_index(state: State, leader: Leader) -> None:
    """Commit the entries of the current term that a majority has, and all before (§5.3, §5.4.2).

    An entry of an earlier term is not committed just because a majority has it: it could still be
    overwritten. Example with five servers (Figure 8): S1 leads term 4 and has copied entry 2, of
    term 2, to S2 and S3. S5 has another entry 2, of term 3. If S1 fails now, S5 can be elected,
    because its last term is later, and then it overwrites entry 2 everywhere. That cannot happen
    once a majority has entry 3, of term 4. Committing entry 3 commits entry 2 as well.
    """

    def durable_index_of(member: Member) -> int:
        """Return the index of the last entry that is known to be durable on the voter."""
        # The leader sends entries while it writes them, so its log may be ahead of its disk
        # (thesis §10.2.1).
        if member == state.me:
            return state.durability.durable_index
        progress = leader.peers.get(member.incarnation)
        return progress.match_index if progress else 0

    index = quorum_value(state.voter_groups, durable_index_of)
    if index > state.commit_index and state.log.term_at(index) == state.current_term:
        state.commit(index)


def has_committed_in_own_term(state: State, leader: Leader) -> bool:
    """Return whether the leader's no-op is committed, so that its commit index is up to date.

    Until then, this leader may not know which entries an earlier leader committed (thesis §6.4).
    """
    return state.commit_index >= leader.first_index


def is_commit_index_current(state: State) -> bool:
    """Return whether this node knows that an entry of the current term is committed.

    Then it also knows that all entries of earlier terms in its log are committed. Unlike
    `has_committed_in_own_term`, this also works on a node that is not the leader.
    """
    return state.log.term_at(state.commit_index) == state.current_term

"""Majorities: of one group of voters, or of both groups during joint consensus (§5.2, §6)."""

from collections.abc import Callable, Collection

from consensual.raft.core.configuration import Member, VoterGroups


def has_quorum(groups: VoterGroups, members: Collection[Member]) -> bool:
    """Return whether `members` include a majority of every group of voters.

    There are two groups during joint consensus (§6). An empty group has no majority.
    """
    return all(2 * sum(voter in members for voter in group) > len(group) for group in groups)


def quorum_value(groups: VoterGroups, value_of: Callable[[Member], int]) -> int:
    """Return the largest value that a majority of every group has reached (§5.3, §6).

    Return 0 if a group is empty.

    value_of: returns what a voter has reached: its match index, or the number of a message that it
        has replied to.
    """
    return min(_majority_value([*map(value_of, group)]) for group in groups)


def _majority_value(values: list[int]) -> int:
    if not values:
        return 0
    # Examples: of 5, 7 and 9, two voters have reached 7; of 4, 5, 7 and 9, three have reached 5.
    values.sort()
    return values[(len(values) - 1) // 2]

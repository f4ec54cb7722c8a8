"""Tells a follower whether it is catching up, so that its readiness probe can fail meanwhile.

Under load, even a healthy follower often lacks the latest committed entries. So its lag is measured
in time, by rounds like those of a learner (thesis §4.2.1). A round ends when the follower has all
that was committed when the round began. Example::

    time  leader_commit  commit_index
    10.0  500            100           a round begins, with the goal 500
    17.0  570            500           it ends: the follower is 7 s behind; the next goal is 570
    18.0  580            570           the follower is 1 s behind, so it has caught up

A message that has waited in a queue looks fresh, so a follower can notice its lag seconds late.
The lag does not affect the protocol.
"""

from math import inf

from msgspec import Struct

MAX_LAG_TIME = 2.0
"""Seconds by which a follower may be behind. A longer election timeout takes its place."""


class Lag(Struct):
    """How far a follower is behind the commit index of its leader.

    goal: the commit index that ends the current round. Invariant: it is 0, or comes from the leader
        of the current term. After a disaster recovery, the log may never reach an earlier goal.
    began_at: when the current round began.
    current_at: when the last finished round began. The follower has all that was committed then.
    is_behind: whether the follower lacked committed entries when the current round began. A node
        assumes so after its start, when a chunk of a snapshot may be the leader's first message.
    """

    goal: int = 0
    began_at: float = -inf
    current_at: float = -inf
    is_behind: bool = True

    def update(self, commit_index: int, leader_commit: int, now: float) -> None:
        """Begin the next round if the goal is reached. Call this after handling AppendEntries."""
        if commit_index >= self.goal:
            self.current_at = self.began_at
            self.began_at = now
            self.goal = leader_commit
            self.is_behind = commit_index < leader_commit

    def abandon_round(self) -> None:
        """Let the next message begin a round, without counting the current one as finished."""
        self.goal = 0
        self.began_at = self.current_at

    def is_too_long(self, now: float, election_timeout: float) -> bool:
        """Return whether the follower lacks committed entries, and has done so for a while."""
        return self.is_behind and now - self.current_at > max(MAX_LAG_TIME, election_timeout)

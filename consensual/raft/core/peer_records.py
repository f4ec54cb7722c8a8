"""What a leader knows about a peer, apart from replication; see `progress`, which holds these.

All times are seconds of the leader's monotonic clock.
"""

from math import inf

from msgspec import Struct


class Liveness(Struct, eq=False):
    """When a peer has last replied, and last taken data. CheckQuorum and removals depend on it."""

    # When the peer last replied in this term. The creation of this record counts as a reply, and so
    # does a stall of the leader, because replies may have gone unread.
    last_reply_at: float
    # Like `last_reply_at`, but a stall of the leader does not reset it, nor does a reply that only
    # reports a write in progress. Invariant: `silent_since <= last_reply_at`.
    silent_since: float
    # Whether `last_reply_at` is the time of a real reply.
    has_replied: bool = False
    # The heartbeats since the last reply. A stall of the leader neither adds to it nor resets it.
    missed_heartbeats: int = 0
    # `Progress.match_index` and the received bytes of a snapshot, at the last heartbeat.
    position: tuple[int, int] = 0, 0
    # For how many seconds the peer has replied without taking the data that it lacks. It is counted
    # in heartbeats, so a stall of the leader adds nothing. Invariant: 0 after `position` changes.
    behind_for: float = 0.0


class CatchUpRound(Struct, eq=False):
    """A round of a learner's catch-up (thesis §4.2.1).

    It ends when the learner has all entries that the leader had when the round started.

    target: the index of the last of these entries.
    started_at: when the round started.
    """

    target: int
    started_at: float


class Standing(Struct, eq=False):
    """A peer's place in the membership: whether it is catching up, is removed or lost its data."""

    # When the leader noticed `replying_as`. A stall of the leader resets this time.
    replying_since: float
    # The new incarnation with which the node replies, if it has lost its data; otherwise ''.
    replying_as: str = ''
    # A new incarnation of the node that cannot take the member's place.
    rejected_incarnation: str = ''
    # Whether the peer is a replica in the latest configuration, or was one when it was removed.
    is_replica: bool = False
    # The current round of a learner. None unless the peer was a learner when this record was made.
    round: CatchUpRound | None = None
    # Whether a round has ended within an election timeout. Invariant: it implies a `round`.
    is_caught_up: bool = False
    # When a learner that has not caught up is removed; infinite for never.
    catch_up_deadline: float = inf
    # The index of the configuration that removed the peer. It is set once. The leader keeps sending
    # to the peer until the peer knows that this configuration is committed.
    removed_at: int | None = None


class Diagnosis(Struct, eq=False):
    """What explains a peer's trouble to an operator. No rule of Raft reads it."""

    # Why the latest failed message to the peer has failed, and when. It belongs to an earlier
    # outage if `failed_at < Liveness.silent_since`.
    failure: str = ''
    failed_at: float = -inf
    # The `Reason` of the peer's latest `Refused`, and when it arrived.
    rejection: str = ''
    rejected_at: float = -inf
    # Whether a warning about this peer was logged, which suppresses further ones.
    has_warned: bool = False
    # Whether the peer has persistent storage; None until its first successful reply.
    has_files: bool | None = None

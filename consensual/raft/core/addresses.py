"""A member that runs under another URL than the log has for it (docs/design.md §4).

Host and port name a node, so its URL may differ from the stored one in scheme or path. The members
send to the stored URL all the same. That may still lead to the node, through a proxy or a symbolic
link, or it may not. Only a request that arrives can tell.

Until one does, the node does not campaign; see `State.can_campaign`. Example: c has moved from
`unix://c/old` to `unix://c/new`. Its requests reach a and b, so it could win an election and stay
in office. But a and b could pass no call on to it, although they are a majority without it.

The node still requests pre-votes, as a learner does. So if all members run under other URLs, and
the stored ones lead to them, each is reached by the requests of the others.
"""

from consensual.raft.core.messages import Request
from consensual.raft.core.routing import is_member
from consensual.raft.core.state import State

WARNING_ROUND = 3
"""The round of pre-votes by which the other members have had time to reach this node."""

OTHER_URL_ADVICE = (
    'Restart it with the stored URL. To change a URL, or to turn TLS on or off, see "Change '
    'addresses" in the manual.'
)


def note_request(state: State, request: Request) -> None:
    """Record that the stored URL leads to this node, if another member has sent the request.

    Other nodes prove nothing, because they send to the URLs in their lists of peers.
    """
    if request.route.sender != state.id and is_member(state, request.route):
        state.was_reached = True


def warn_if_unreached(state: State) -> None:
    """Warn once that no member has reached this node. Call it for each round of pre-votes."""
    is_only_voter = state.can_campaign  # it leads after this round, and starts no further one
    if state.may_be_unreachable and (is_only_voter or state.pre_vote_round == WARNING_ROUND):
        state.warn(f'{describe_other_url(state)} {OTHER_URL_ADVICE}')


def describe_other_url(state: State) -> str:
    """Return the sentence that reports `State.may_be_unreachable`."""
    return (
        f'{state.id} is running at {state.address.url}, but the cluster has stored its URL as '
        f'{state.me.url}, and no other member has reached it there.'
    )

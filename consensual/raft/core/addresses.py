"""Rules for a member whose URL differs from the one stored in the log (docs/design.md §4).

A node is identified by its host and port, so it can restart with a different scheme or path. The
other members keep sending to the stored URL. That URL may still reach the node, for example through
a proxy or a symbolic link, but the node knows this only once a request arrives.

Until then, the node does not start elections (`State.can_campaign`). Example: c has moved from
`unix://c/old` to `unix://c/new`. Its requests reach a and b, so it could win an election and remain
the leader. But a and b could not forward any calls to it, although they form a majority on their
own.

The node still requests pre-votes, as a learner does. This prevents a deadlock if all members have
changed their URLs: provided that the stored URLs still work, each member receives the others'
requests.
"""

from consensual.raft.core.configuration import show_url
from consensual.raft.core.messages import Request
from consensual.raft.core.routing import is_member
from consensual.raft.core.state import State

WARNING_ROUND = 3
"""The pre-vote round in which a node with a changed URL warns that no member has reached it.

By then, the other members have had enough time to send it a request.
"""

OTHER_URL_ADVICE = (
    'Restart it with the stored URL. To change a URL, or to turn TLS on or off, see "Change '
    'addresses" in the manual.'
)


def note_request(state: State, request: Request) -> None:
    """Record that the stored URL leads to this node, if another member has sent the request.

    A request from a non-member proves nothing, because such a node takes the URL from its own list
    of peers, not from the log.
    """
    if request.route.sender != state.id and is_member(state, request.route):
        state.was_reached = True


def warn_if_unreached(state: State) -> None:
    """Warn once that no member has reached this node. Call it for each round of pre-votes."""
    # The only voter wins this pre-vote round, so it never gets to `WARNING_ROUND`.
    is_only_voter = state.can_campaign
    if state.may_be_unreachable and (is_only_voter or state.pre_vote_round == WARNING_ROUND):
        state.warn(f'{describe_other_url(state)} {OTHER_URL_ADVICE}')


def describe_other_url(state: State) -> str:
    """Return the warning text for a node that no member has reached at its stored URL."""
    return (
        f'{state.id} is running at {show_url(state.address.url)}, but the cluster has stored its '
        f'URL as {show_url(state.me.url)}, and no other member has reached it there.'
    )

"""Two rules that keep a node from serving beside the cluster that it belongs to (design §4).

A single node that has restarted stops if its listed peers belong to another cluster.
Example: a and b first ran alone, so each has a cluster of its own. Then both are restarted with the
peers a and b. A node with data ignores its list, so both would accept writes, although their
operator expects one cluster.

A restarted node waits for an election timeout before it leads. During that time, the only member of
a cluster queries its listed peers. It does not query them later: a node that starts by mistake must
not be able to stop one that is serving. So a peer that is unreachable at the start is missed, until
one of the two restarts.

A single node refuses calls while another cluster has a majority, and counts an earlier node at its
address as a member. Example: a loses its data, and calls `solo` as at its first start, while b and
c are running. The node does not stop, so it serves again once b and c have detached the address.

The same holds for the nodes of a bootstrap, if the other cluster reaches them just afterwards. A
moment earlier, it would have prevented the bootstrap. A later claim is only reported, because
another cluster must not be able to stop an established one.
"""

from consensual.raft.core.bootstrap import CLAIM_ROUNDS, send_discover
from consensual.raft.core.claims import Claim
from consensual.raft.core.configuration import Address
from consensual.raft.core.epochs import TERMS
from consensual.raft.core.messages import DiscoverReply
from consensual.raft.core.state import State
from consensual.raft.errors import StorageMismatch


def find_strangers(state: State) -> list[Address]:
    """Return the listed peers of an open cluster's only member, unless it has left them on purpose.

    It has done so if they were detached, or if `solo` or a restore has started a new epoch.
    """
    is_alone = state.is_attached and state.configuration.members == (state.me,)
    if not is_alone or not state.is_open or state.current_term >= TERMS:
        return []
    known = state.id, *state.latest_configuration.change.detached
    return [peer for peer in state.settings.peers if peer.id not in known]


def is_querying(state: State) -> bool:
    """Return whether this node has strangers among its peers, and has not led since its start."""
    return state.first_contact is None and bool(find_strangers(state))


def query_strangers(state: State) -> None:
    """Query the strangers for their clusters. Repeat it, because they may not be listening yet."""
    state.discovery_deadline = state.now + state.settings.heartbeat
    for peer in find_strangers(state):
        send_discover(state, peer.id)


def handle_reply(state: State, reply: DiscoverReply) -> None:
    """Raise `StorageMismatch` if a stranger is a voter in another cluster that has formed."""
    peer = reply.route.sender
    is_voter = reply.is_member and reply.is_founded and not reply.is_replica
    is_stranger = any(address.id == peer for address in find_strangers(state))
    if is_voter and is_stranger and reply.cluster_id != state.cluster_id:
        raise StorageMismatch(
            f'{state.id} has the data of a cluster of its own, but its peer {peer} is in another '
            'cluster, and the two cannot be merged. To join that cluster, move the files of '
            f'{state.id} aside. To stay apart, remove {peer} from the peers'
        )


def find_split(state: State) -> Claim | None:
    """Return the claim of another cluster that is running with a member at this address."""
    claim = state.claim
    if claim is None or not state.is_attached or not state.is_open:
        return None
    is_other = claim.route.cluster_id != state.cluster_id
    is_running = claim.shows_split(state.now, state.settings.election_timeout)
    return claim if is_other and is_running else None


def is_second_cluster(state: State, claim: Claim) -> bool:
    """Return whether this node is alone or has just bootstrapped, and lacks the claimed data.

    A node with that data has left its cluster on purpose, for a recovery. The epoch would not tell
    the two apart, because a program that calls `solo` at each start begins a new one each time.
    """
    is_alone = state.configuration.members == (state.me,)
    is_new = is_alone or _began_just_after_bootstrap(state, claim)
    return is_new and claim.route.receiver_incarnation != state.incarnation


def _began_just_after_bootstrap(state: State, claim: Claim) -> bool:
    """Return whether this node took part in a bootstrap since its start, just before the claim."""
    # The rounds end with the bootstrap, so their deadline is that of the last one.
    latest = state.discovery_deadline + CLAIM_ROUNDS * state.settings.election_timeout
    if not state.discovery.round or claim.first_at > latest:
        return False
    return any(
        entry.change.founding is not None and state.is_among(entry.configuration.members)
        for entry in state.configurations
    )

"""Mutants that count a replica for a majority, or keep it out of its cluster."""

from tests.integration.mutants.mutant import Edit, Mutant

WITH_REPLICAS = 'tuple(group + state.configuration.replicas for group in state.voter_groups)'

REPLICAS = (
    Mutant(
        'vote_of_a_replica_counts',
        Edit(
            'core/election.py',
            '    if has_quorum(state.voter_groups, candidate.granted):',
            f'    if has_quorum({WITH_REPLICAS}, '
            'candidate.granted | {*state.configuration.replicas}):',
        ),
        'a replica counts for no majority of votes (design §4)',
        20,
        breaks='leader_has_a_majority_of_votes',
        has_replicas=True,
    ),
    Mutant(
        'acknowledgement_of_a_replica_counts',
        Edit(
            'core/commitment.py',
            'quorum_value(state.voter_groups, durable_index_of)',
            f'quorum_value({WITH_REPLICAS}, durable_index_of)',
        ),
        'a replica counts for no commit (design §4)',
        20,
        breaks='committed_is_durable_on_a_quorum',
        has_replicas=True,
    ),
    Mutant(
        'replica_confirms_a_read',
        Edit(
            'core/reads.py',
            'quorum_value(state.voter_groups, acked_number_of)',
            f'quorum_value({WITH_REPLICAS}, acked_number_of)',
        ),
        'a replica confirms no read (design §4)',
        20,
        breaks='read_is_confirmed_by_voters',
        has_replicas=True,
    ),
    Mutant(
        'replica_campaigns',
        Edit(
            'core/prevote.py',
            '    if state.can_campaign:',
            '    if state.can_campaign or state.me in state.configuration.replicas:',
        ),
        'a replica never campaigns (design §4)',
        20,
        breaks='replicas_do_not_campaign',
        has_replicas=True,
    ),
    Mutant(
        'lost_replica_stays_a_member',
        Edit('core/replicas.py', ' and it.id not in added]', ']'),
        'a replica that lost its data is replaced (design §4)',
        20,
        breaks='members_have_one_role',
        has_replicas=True,
    ),
    Mutant(
        'removed_replica_stays_out',
        Edit('core/replicas.py', 'not reply.is_empty and not is_returning:', 'not reply.is_empty:'),
        'a removed replica returns with its data (design §4)',
        20,
        breaks='replicas_come_back',
        has_replicas=True,
    ),
)

"""What `status --wait` waits for."""

from consensual.cli.cluster_status import CHECKS_PER_ROUND, make_health_check, why_not_healthy

LEADER = 'http://127.0.0.1:1'


def cluster_with(*, is_second_stable):
    def member(url, is_stable):
        return {'url': url, 'leader': LEADER, 'failure': None, 'stable': is_stable}

    members = [member(LEADER, True), member('http://127.0.0.1:2', is_second_stable)]
    return {'leader': LEADER, 'stable': True, 'voters': 2, 'members': members}


def test_cluster_is_not_healthy_if_a_member_began_to_rejoin_after_the_leader_responded():
    assert why_not_healthy(cluster_with(is_second_stable=True), 2) == ''
    assert 'membership change' in why_not_healthy(cluster_with(is_second_stable=False), 2)


def cluster_at(*commits):
    """Return a healthy cluster of two voters with these commit indexes. A third is a replica's."""
    members = [
        {
            'url': f'http://127.0.0.1:{port}',
            'leader': LEADER,
            'failure': None,
            'commit_index': commit,
            'applied_index': commit,
        }
        for port, commit in enumerate(commits, 1)
    ]
    replicas = [member['url'] for member in members[2:]]
    return {'leader': LEADER, 'stable': True, 'voters': 2, 'members': members, 'replicas': replicas}


def test_wait_lasts_until_a_voter_has_received_the_last_few_entries():
    why_not = make_health_check(2)
    for _ in range(3 * CHECKS_PER_ROUND):
        assert 'http://127.0.0.1:2 has 3 committed entries left' in why_not(cluster_at(40, 37))
    assert why_not(cluster_at(40, 40)) == ''


def test_wait_ends_under_steady_writes_although_a_voter_is_always_a_little_behind():
    why_not = make_health_check(2)
    assert why_not(cluster_at(40, 37))
    assert why_not(cluster_at(45, 42)) == ''


def test_wait_goes_on_while_a_voter_stays_more_than_a_round_behind():
    why_not = make_health_check(2)
    for commit in range(5 * CHECKS_PER_ROUND):
        assert why_not(cluster_at(commit + CHECKS_PER_ROUND + 1, commit))


def test_voter_must_also_receive_what_was_committed_while_the_cluster_was_unhealthy():
    why_not = make_health_check(2)
    assert why_not(cluster_at(40, 37))
    for _ in range(CHECKS_PER_ROUND):
        assert why_not(cluster_at(60, 37) | {'stable': False})
    assert why_not(cluster_at(80, 40))


def test_wait_ignores_the_lag_of_a_replica():
    assert make_health_check(2)(cluster_at(40, 40, 3)) == ''

"""What `status --wait` waits for."""

from consensual.cli.cluster_status import why_not_healthy

LEADER = 'http://127.0.0.1:1'


def cluster_with(*, is_second_stable):
    def member(url, is_stable):
        return {'url': url, 'leader': LEADER, 'failure': None, 'stable': is_stable}

    members = [member(LEADER, True), member('http://127.0.0.1:2', is_second_stable)]
    return {'leader': LEADER, 'stable': True, 'voters': 2, 'members': members}


def test_cluster_is_not_healthy_if_a_member_began_to_rejoin_after_the_leader_responded():
    assert why_not_healthy(cluster_with(is_second_stable=True), 2) == ''
    assert 'membership change' in why_not_healthy(cluster_with(is_second_stable=False), 2)

"""Mutants of the rules for two listed clusters, copies of a client, and polled watches."""

from tests.integration.mutants.mutant import Edit, Mutant

CLUSTERS = 'tests/unit/http/client/test_two_clusters.py'
DISPATCHER = 'tests/unit/http/client/test_dispatcher.py'
POLLED = 'tests/unit/handles/waiting/test_polled_watches.py'

CLIENTS = (
    Mutant(
        'client_uses_either_cluster',
        Edit(
            '../http/client/leader_tracker.py',
            "if probe.result() not in ('', connection.cluster):",
            'if False:',
        ),
        'a client uses neither of two listed clusters',
        0,
        killed_by=(CLUSTERS, 'test_client_with_seeds_of_two_running_clusters_uses_neither'),
    ),
    Mutant(
        'voters_are_probed',
        Edit(
            '../http/client/leader_tracker.py', '{id_of(url), *connection.voters}', '{id_of(url)}'
        ),
        'only a seed that is not a voter is probed',
        0,
        killed_by=(CLUSTERS, 'test_clients_stay_with_the_cluster_of_which_all_seeds_are_voters'),
    ),
    Mutant(
        'cluster_without_a_leader_counts',
        Edit(
            '../http/client/leader_tracker.py',
            "'' if probe.leader is None else probe.cluster",
            'probe.cluster',
        ),
        'a cluster without a leader grants no lock',
        0,
        killed_by=(
            CLUSTERS,
            'test_old_cluster_without_a_majority_does_not_keep_clients_from_the_recovered_one',
        ),
    ),
    Mutant(
        'copies_share_their_numbers',
        Edit(
            '../http/client/dispatcher.py',
            'int.from_bytes(urandom(3))',
            'self._random.getrandbits(24)',
        ),
        'copies of a client number their commands differently',
        0,
        killed_by=(DISPATCHER, 'test_copies_of_a_client_give_their_commands_different_numbers'),
    ),
    Mutant(
        'polled_watch_forgets_its_outage',
        Edit('calls/polling.py', 'self._is_polled = True', 'pass'),
        'a polled watch reports an outage',
        0,
        killed_by=(POLLED, 'test_polled_watch_reports_an_outage_after_its_timeout'),
    ),
    Mutant(
        'dropped_watch_keeps_its_step',
        Edit(
            'calls/polling.py',
            'self._task.get_loop().call_soon_threadsafe(self._task.cancel)',
            'pass',
        ),
        'a dropped watch leaves no task',
        0,
        killed_by=(POLLED, 'test_dropped_watch_leaves_no_task'),
    ),
)

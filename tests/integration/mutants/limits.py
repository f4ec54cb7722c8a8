"""Mutants of the limits for commands and connections, and of clients that use one cluster."""

from tests.integration.mutants.mutant import Edit, Mutant

COMMAND_REQUESTS, LEADER_TRACKER, PORT = (
    'driver/requests/commands.py',
    '../http/client/leader_tracker.py',
    '../_net/listener.py',
)
WAITING_TESTS = 'tests/unit/raft/node/overload/test_waiting_commands.py'

LIMITS = (
    Mutant(
        'commands_wait_without_a_limit',
        Edit(
            COMMAND_REQUESTS,
            '        if self._waiting_size + call.size + COMMAND_OVERHEAD > limit:',
            '        if False:',
        ),
        'commands that wait take a bounded amount of memory',
        0,
        killed_by=(
            WAITING_TESTS,
            'test_commands_are_refused_at_once_when_too_many_bytes_wait',
        ),
    ),
    Mutant(
        'commands_that_ended_count_as_waiting',
        Edit(
            COMMAND_REQUESTS,
            '        self._waiting_size -= call.size + COMMAND_OVERHEAD',
            '        pass',
        ),
        'a command that has ended makes room for others',
        0,
        killed_by=(WAITING_TESTS, 'test_finished_commands_do_not_count_towards_the_limit'),
    ),
    Mutant(
        'client_uses_any_cluster',
        Edit(
            LEADER_TRACKER,
            'if connection.cluster == self.cluster:',
            'if True:',
        ),
        'a command does not go to a node that left the cluster of its client',
        0,
        killed_by=(
            'tests/integration/http/test_client_clusters.py',
            'test_detached_seed_is_not_used_when_the_leader_is_lost',
        ),
    ),
    Mutant(
        'idle_connections_stay_open',
        Edit(PORT, '        while self:', '        while False:'),
        'connections without an authorised request cannot use up the file descriptors',
        0,
        killed_by=(
            'tests/unit/http/connections/test_port.py',
            'test_oldest_connection_without_an_authorised_request_is_closed',
        ),
    ),
)

"""Mutants of the rule for open addresses, and of the refusals of the command line."""

from tests.integration.mutants.mutant import Edit, Mutant

RULE, ACCESS, RECEIVER = '../_net/exposure.py', '../_net/access.py', '../http/receiver.py'
TOKENS, ADMIN = '../cli/tokens.py', '../cli/admin.py'
RULE_TESTS = 'tests/unit/http/access/test_exposure.py'
CERTIFICATE_TESTS = 'tests/unit/http/access/test_certificates.py'
CLOSED_ROUTES = RULE_TESTS, 'test_installed_routes_without_tokens_are_closed_to_the_network'
SHORT_TOKENS = 'tests/unit/cli/test_secrets.py', 'test_server_refuses_a_short_token_or_a_heading'


def _unchecked(name: str, file: str, call: str, next_line: str = '') -> Mutant:
    return Mutant(
        name,
        Edit(file, f'{call}.protection.check_request(request){next_line}', f'{call}{next_line}'),
        'without tokens, the routes in an application serve only loopback addresses',
        0,
        killed_by=CLOSED_ROUTES,
    )


EXPOSURE = (
    _unchecked(
        'network_may_be_a_client', ACCESS, 'self', '\n        _check_token(request, self._c'
    ),
    _unchecked('network_may_operate', ACCESS, 'self', '\n        _check_token(request, self._o'),
    _unchecked('network_may_be_a_peer', '../http/peer/server.py', 'self._access'),
    _unchecked('network_may_use_etcd', '../etcd/api.py', 'self._access'),
    Mutant(
        'client_token_is_enough_on_loopback',
        Edit(RULE, 'is_loopback(host) and not self.has_client_token:', 'is_loopback(host):'),
        'a client token needs a peer token',
        0,
        killed_by=(RULE_TESTS, 'test_client_token_needs_a_peer_token_even_on_loopback'),
    ),
    Mutant(
        'etcd_address_is_not_checked',
        Edit(RECEIVER, "self._check_address(host or '')", 'pass'),
        'a further address needs the same protection as the first',
        0,
        killed_by=(
            'tests/unit/etcd/test_one_port.py',
            'test_unprotected_further_address_on_the_network_is_refused',
        ),
    ),
    Mutant(
        'truststore_counts_as_mutual_tls',
        Edit(RULE, 'not trusts_the_system(verifier)', 'True'),
        "mutual TLS replaces the tokens only if it trusts none of the system's CAs",
        0,
        killed_by=(CERTIFICATE_TESTS, 'test_mutual_tls_of_truststore_does_not_replace_the_tokens'),
    ),
    Mutant(
        'issuer_is_found_by_name',
        Edit('../tls/__init__.py', 'len(keys) <= 1', 'True'),
        "a new CA does not hide the old one's expiry",
        0,
        killed_by=(
            CERTIFICATE_TESTS,
            'test_expiry_of_the_issuer_counts_beside_an_authority_with_the_same_name',
        ),
    ),
    Mutant(
        'short_token_is_accepted',
        Edit(TOKENS, 'lengths[0] < MIN_LENGTH:', 'False:'),
        '`serve` refuses a token that could be guessed',
        0,
        killed_by=SHORT_TOKENS,
    ),
    Mutant(
        'long_heading_is_a_token',
        Edit(TOKENS, 'min(lengths) < MIN_LENGTH_IN_PAIR:', 'min(lengths) < MIN_LENGTH:'),
        'the heading of a token file is no token',
        0,
        killed_by=SHORT_TOKENS,
    ),
    Mutant(
        'empty_data_dir_is_the_current_one',
        Edit(
            '../cli/config.py',
            "if not text:\n        raise ValueError('the path is empty",
            "if False:\n        raise ValueError('the path is empty",
        ),
        'an unset variable does not start a new node',
        0,
        killed_by=('tests/unit/cli/serve/test_config.py', 'test_empty_data_dir_is_refused'),
    ),
    Mutant(
        'failed_restore_ends_with_success',
        Edit('../cli/serve/main.py', 'joining.result()', 'pass'),
        'a server fails if it cannot restore its backup',
        0,
        killed_by=(
            'tests/unit/cli/serve/test_serve.py',
            'test_server_ends_if_it_cannot_restore_its_backup',
        ),
    ),
    Mutant(
        'incomplete_upgrade_is_a_success',
        Edit(
            ADMIN, "command again')\n        return FAILED", "command again')\n        return DONE"
        ),
        '`upgrade` fails if a member lacks a feature',
        0,
        killed_by=(
            'tests/unit/cli/test_upgrade.py',
            'test_upgrade_that_activates_a_part_names_the_member_that_lacks_the_rest',
        ),
    ),
    Mutant(
        'accept_moves_on_to_another_node',
        Edit(
            ADMIN,
            "if len(client.urls) != 1:\n            raise RequestError('--accept",
            "if False:\n            raise RequestError('--accept",
        ),
        'only the node that the operator names gives up a write',
        0,
        killed_by=('tests/unit/cli/test_targets.py', 'test_accept_refuses_a_list_of_nodes'),
    ),
    Mutant(
        'waiting_node_is_bootstrapped_unasked',
        Edit(ADMIN, "is None and status.get('obstacles'):", 'is None and False:'),
        '`solo` on a node that waits for its peers needs a confirmation',
        0,
        killed_by=(
            'tests/unit/cli/test_outages.py',
            'test_solo_on_an_empty_node_with_peers_needs_confirmation',
        ),
    ),
    Mutant(
        'wrong_arguments_are_accepted',
        Edit(
            'node.py',
            'check_instances(sender=sender, storage=storage, random=random, logger=logger)',
            'pass',
        ),
        'a class, a name or a seed in place of an object is refused at once',
        0,
        killed_by=(
            'tests/unit/handles/test_natural_mistakes.py',
            'test_refusal_keeps_its_class_and_names_the_remedy',
        ),
    ),
)

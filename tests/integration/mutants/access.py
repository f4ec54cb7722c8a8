"""Mutants of the protection against unauthorised access: the peer handshake, tokens, host names."""

from tests.integration.mutants.mutant import Edit, Mutant

HANDSHAKE, ACCESS_FILE, REST = (
    '../http/peer/handshake.py',
    '../_net/access.py',
    '../http/rest/routes.py',
)
PUBLIC = '../_net/access.py'
SHORT_WAY, SHORT_WAY_TESTS = '../_net/fast_path.py', 'tests/unit/http/rest/test_fast_path.py'
HANDSHAKE_TESTS, ACCESS_TESTS = (
    'tests/unit/http/peer/test_handshake.py',
    'tests/unit/http/access/test_access.py',
)

ACCESS = (
    Mutant(
        'proof_is_valid_at_every_node',
        Edit(
            HANDSHAKE,
            '        fields = (_normalise(self._url), _normalise(listener), nonce, challenge)',
            "        fields = (_normalise(self._url), '', nonce, challenge)",
        ),
        'a fake node that was attached cannot relay the handshake to another node',
        0,
        Edit(
            HANDSHAKE,
            '        fields = (_normalise(peer), _normalise(self._url), nonce, challenge)',
            "        fields = (_normalise(peer), '', nonce, challenge)",
        ),
        killed_by=(HANDSHAKE_TESTS, 'test_fake_node_cannot_relay_the_handshake'),
    ),
    Mutant(
        'proof_is_valid_in_both_directions',
        Edit(
            HANDSHAKE,
            "_mac(self._token, VERSION, 'accept', *fields)):",
            "_mac(self._token, VERSION, 'connect', *fields)):",
        ),
        'a proof cannot be sent back to the node that made it',
        0,
        Edit(
            HANDSHAKE,
            "        return {PROOF_HEADER: _mac(proved[0], VERSION, 'accept', *fields)}",
            "        return {PROOF_HEADER: _mac(proved[0], VERSION, 'connect', *fields)}",
        ),
        killed_by=(
            HANDSHAKE_TESTS,
            'test_fake_node_receives_neither_the_token_nor_messages',
        ),
    ),
    Mutant(
        'proof_is_accepted_again',
        Edit(HANDSHAKE, '        self._used[nonce] = _creation_time(nonce)', '        pass'),
        'a recorded handshake cannot be used again',
        0,
        killed_by=(HANDSHAKE_TESTS, 'test_recorded_handshake_cannot_be_replayed'),
    ),
    Mutant(
        'redirect_is_taken_for_acceptance',
        Edit(HANDSHAKE, '    if status != 101:', '    if status >= 400:'),
        'messages for one node do not reach another one',
        0,
        also=Edit(
            '../_net/upgrade.py',
            '        if response.status != 101:',
            '        if response.status >= 400:',
        ),
        killed_by=(HANDSHAKE_TESTS, 'test_redirect_is_not_followed'),
    ),
    Mutant(
        'clients_are_operators',
        Edit(
            ACCESS_FILE,
            "        _check_token(request, self._operator_tokens, 'operator')",
            "        _check_token(request, self._client_tokens, 'operator')",
        ),
        'changes of the cluster need the operator token',
        0,
        killed_by=(ACCESS_TESTS, 'test_clients_cannot_change_the_cluster'),
    ),
    Mutant(
        'host_is_not_checked',
        Edit(ACCESS_FILE, '        host = host_of(request)', "        host = 'localhost'"),
        'a web page cannot use a node by DNS rebinding',
        0,
        killed_by=(ACCESS_TESTS, 'test_node_without_tokens_refuses_unknown_host_names'),
    ),
    Mutant(
        'member_leaves_by_an_empty_request',
        Edit(
            REST,
            'if not is_self and len(status.voters + status.learners + status.replicas) > 1:',
            'if False:',
        ),
        'an empty request does not detach a member of a cluster',
        0,
        killed_by=(
            'tests/unit/http/rest/test_rest.py',
            'test_member_does_not_leave_its_cluster_by_an_empty_request',
        ),
    ),
    Mutant(
        'any_cookie_is_a_login',
        Edit(
            '../http/dashboard/routes.py',
            'request.cookies.get(self.cookie) in self._sessions',
            'self.cookie in request.cookies',
        ),
        'the data of the web page need a login',
        0,
        killed_by=('tests/unit/http/dashboard/test_dashboard.py', 'test_data_need_a_login'),
    ),
    Mutant(
        'pages_at_other_ports_can_read_the_data',
        Edit(
            ACCESS_FILE,
            "'Sec-Fetch-Site', 'none') not in ('same-origin', 'none'):",
            "'Sec-Fetch-Site', 'none') == 'cross-site':",
        ),
        'only the web page of the node itself can read its data',
        0,
        killed_by=(
            'tests/unit/http/dashboard/test_dashboard.py',
            'test_other_sites_cannot_read_the_data',
        ),
    ),
    Mutant(
        'file_of_the_page_authorises_a_connection',
        Edit(PUBLIC, '    handler.is_public = True', '    handler.is_public = False'),
        'a connection is authorised only by a request that needs a token',
        0,
        killed_by=(
            'tests/unit/http/dashboard/test_dashboard.py',
            'test_reading_the_files_does_not_authorise_a_connection',
        ),
    ),
    Mutant(
        'short_way_ignores_what_aiohttp_has_got',
        Edit(SHORT_WAY, 'self._passed != end + (request.content_length or 0)', 'False'),
        'the short way takes data only at the beginning of a request',
        0,
        killed_by=(SHORT_WAY_TESTS, 'test_body_that_looks_like_a_request_is_a_body'),
    ),
    Mutant(
        'short_way_overtakes_a_waiting_request',
        Edit(SHORT_WAY, '            or self._passed\n', '            or False\n'),
        'responses have the order of their requests',
        0,
        killed_by=(
            SHORT_WAY_TESTS,
            'test_request_that_arrives_during_another_is_answered_after_it',
        ),
    ),
    Mutant(
        'short_way_writes_to_a_full_connection',
        Edit(SHORT_WAY, 'or transport.get_write_buffer_size()', 'or False'),
        'responses do not pile up for a client that does not read',
        0,
        killed_by=(SHORT_WAY_TESTS, 'test_answers_do_not_pile_up_for_a_client_that_does_not_read'),
    ),
)

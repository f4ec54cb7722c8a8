"""Mutants of what the dashboard and the web demo show."""

from tests.integration.mutants.mutant import Edit, Mutant

PAGES = (
    Mutant(
        'cookie_behind_a_tls_proxy_is_not_secure',
        Edit(
            '../http/dashboard/routes.py',
            'secure=_is_page_secure(request),',
            'secure=request.secure,',
        ),
        'a browser that logs in over TLS never sends its session in plain text',
        0,
        killed_by=(
            'tests/unit/http/dashboard/test_dashboard.py',
            'test_cookie_is_secure_if_the_browser_uses_tls',
        ),
    ),
    Mutant(
        'killed_demo_node_forgets_its_commit_index',
        Edit('../cli/demo/web/picture.py', 'toy.status or toy.status_at_kill', 'toy.status'),
        'the demo shows the entries of a killed node as that node last knew them',
        0,
        killed_by=(
            'tests/unit/cli/demo/test_demo_cluster.py',
            'test_killed_node_keeps_its_last_commit_index',
        ),
    ),
)

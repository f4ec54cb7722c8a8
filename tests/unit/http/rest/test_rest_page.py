"""The reference lists every metric, every route, and the status of every error."""

import inspect
import re
from pathlib import Path

import pytest

from consensual._net.messages import CALLED_NAME, STATUSES, status_of
from consensual.http.rest.routes import Rest
from consensual.raft import errors
from tests.support.cluster import NodeCluster
from tests.support.http.serving import Open, served

REFERENCE = Path(__file__).parents[4] / 'docs' / 'reference'
PAGE = (REFERENCE / 'rest.md').read_text(encoding='utf-8')
METRICS = (REFERENCE / 'metrics.md').read_text(encoding='utf-8')


def test_page_lists_the_status_of_each_error() -> None:
    """The table of the page has the same errors and statuses as `responses.STATUSES`."""
    documented = {
        name: int(status)
        for status, row in re.findall(r'^\| (\d+) \|(.*)$', PAGE, re.MULTILINE)
        for name in re.findall(r'`([A-Z]\w+)`', row.rpartition('|')[0].rpartition('|')[2])
        if name != 'NoLeader'  # listed as an example of `ClusterError`
    }
    assert documented == {kind.__name__: status for kind, status in STATUSES.items()}


@pytest.mark.asyncio
async def test_page_lists_each_metric_and_each_route() -> None:
    """It lists no others. The routes of the dashboard are not public."""
    async with NodeCluster('ab') as cluster, served(cluster['a']) as client:
        async with client.get('/metrics') as response:
            text = await response.text()
        metrics = set(re.findall(r'^# TYPE (consensual_\w+)', text, re.MULTILINE))
        assert set(re.findall(r'`(consensual_(?!part_)\w+)', METRICS)) == metrics
        routes = {(route.method, route.path) for route in Rest(cluster['a'], Open()).routes()}
        routes.add(('GET', '/readyz'))  # `Receiver.start` adds it
        rows = re.findall(r'^\| `(GET|POST|DELETE) (/[a-z/{}]*)[?`]', PAGE, re.MULTILINE)
        documented = {
            (method, re.sub('{(action|query)}', f'{{{CALLED_NAME}}}', path))
            for method, path in rows
        }
        assert documented == {route for route in routes if not route[1].startswith('/page/')}


def test_other_errors_have_the_status_of_their_nearest_base_class() -> None:
    """Errors of the storage and of the library are errors of the server: 500 or 507."""
    for _, kind in inspect.getmembers(errors, inspect.isclass):
        status = status_of(kind('reason'))
        assert status == next(STATUSES[base] for base in kind.__mro__ if base in STATUSES)
        if issubclass(kind, errors.StorageError | errors.InvariantViolated):
            assert status in (500, 507)

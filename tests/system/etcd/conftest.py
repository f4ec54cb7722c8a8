"""The servers that the tests compare."""

from collections.abc import Iterator

import pytest

from tests.system.etcd.server import Server
from tests.system.etcd.stores import running_consensual


@pytest.fixture(scope='package')
def consensual() -> Iterator[Server]:
    """Run `consensual serve` for all tests."""
    with running_consensual() as url:
        server = Server(url, timeout=30)
        yield server
        server.close()

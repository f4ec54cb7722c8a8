"""These tests run on both event loops, as those in `tests/unit/http` do."""

from tests.unit.http.conftest import (  # noqa: F401 - pytest finds them here
    _keep_idle_connections,
    pytest_asyncio_loop_factories,
    pytest_collection_modifyitems,
)

"""The store of the tests: three processes, which all tests of a file share."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import pytest
import pytest_asyncio

from tests.system.clients.stores import START_TIMEOUT, Store, started_consensual, started_etcd

STORES = {'consensual': started_consensual, 'etcd': started_etcd}


@pytest_asyncio.fixture(
    scope='module',
    loop_scope='module',
    params=['consensual', 'etcd'],
)
async def store(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> AsyncIterator[Store]:
    """A store. With `etcd`, the test shows that it expects what etcd does."""
    if request.param == 'etcd' and shutil.which('etcd') is None:
        pytest.skip('etcd is not installed')
    async with AsyncExitStack() as stack:
        async with asyncio.timeout(START_TIMEOUT):
            folder = tmp_path_factory.mktemp(request.param)
            started = await stack.enter_async_context(STORES[request.param](folder))
        yield started

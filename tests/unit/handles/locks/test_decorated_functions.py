"""A blocking lock as a decorator holds while the function runs, or warns once."""

import sys
from collections.abc import AsyncIterator, Iterator
from functools import partial
from typing import Any

import pytest

from tests.support.objects.clusters import blocking_node

Log = pytest.LogCaptureFixture


@pytest.fixture
def cluster() -> Iterator[Any]:
    with blocking_node() as running:
        yield running


def is_free(cluster: Any) -> bool:
    try:
        with cluster.lock('export', timeout=0):
            return True
    except TimeoutError:
        return False


def test_async_functions_get_one_warning_each(cluster: Any, caplog: Log) -> None:
    for _ in range(2):

        @cluster.lock('export')
        async def export() -> None:
            pass

        @cluster.lease()
        async def stream() -> AsyncIterator[int]:
            yield 1

    first, second = caplog.messages
    assert '.export, which is async' in first
    assert '.stream, which is async' in second


def test_warning_shows_no_arguments_of_a_partial(cluster: Any, caplog: Log) -> None:
    async def upload(token: str) -> None:
        pass

    cluster.lock('export')(partial(upload, 'swordfish'))
    assert '.upload, which is async' in caplog.text
    assert 'swordfish' not in caplog.text


def test_generator_gets_a_warning_only_if_it_runs_without_the_lock(
    cluster: Any, caplog: Log
) -> None:
    @cluster.lock('export')
    def rows() -> Iterator[bool]:
        yield is_free(cluster)

    (was_free,) = rows()
    assert was_free == (sys.version_info < (3, 15))
    assert ('.rows, which is a generator' in caplog.text) == was_free


def test_plain_function_holds_the_lock_without_a_warning(cluster: Any, caplog: Log) -> None:
    @cluster.lock('export')
    def rows() -> Iterator[bool]:
        return (row for row in [is_free(cluster)])

    assert ([*rows()], caplog.messages) == ([False], [])


def test_function_can_be_passed_by_keyword_as_to_any_context_decorator(cluster: Any) -> None:
    assert not cluster.lock('export')(func=is_free)(cluster)

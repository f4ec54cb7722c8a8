"""A lock as a decorator is held while the function runs, or refuses that function."""

from collections.abc import AsyncIterator, Iterator
from functools import partial, wraps
from typing import Any

import pytest

from tests.support.objects.clusters import blocking_node, one_node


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


def plain() -> int:
    return 1


async def coroutine() -> int:
    return 1


def generator() -> Iterator[int]:
    yield 1


async def async_generator() -> AsyncIterator[int]:
    yield 1


class AsyncCallable:
    async def __call__(self) -> int:
        return 1


def traced(function: Any) -> Any:
    return wraps(function)(lambda: function())  # noqa: PLW0108 - hides what kind it is


@pytest.mark.parametrize(
    'function', [coroutine, partial(coroutine), AsyncCallable(), generator, async_generator]
)
def test_blocking_lock_refuses_a_function_that_would_run_after_the_release(
    cluster: Any, function: Any
) -> None:
    with pytest.raises(TypeError, match='would run after the release'):
        cluster.lock('export')(function)


@pytest.mark.parametrize('function', [coroutine, async_generator])
def test_blocking_lock_refuses_the_call_of_a_hidden_async_function(
    cluster: Any, function: Any
) -> None:
    decorated = cluster.lock('export')(traced(function))
    with pytest.raises(TypeError, match='would run after the release'):
        decorated()
    assert is_free(cluster)


@pytest.mark.asyncio
async def test_async_lock_decorates_only_async_functions() -> None:
    async with one_node() as cluster:
        for function in plain, traced(plain), generator, async_generator:
            with pytest.raises(TypeError, match='only an `async def`'):
                cluster.lock('export')(function)
        for function in coroutine, partial(coroutine), traced(coroutine), AsyncCallable():
            assert await cluster.lock('export')(function)() == 1


def test_plain_function_holds_the_lock(cluster: Any) -> None:
    @cluster.lock('export')
    def rows() -> Iterator[bool]:
        return (row for row in [is_free(cluster)])

    assert list(rows()) == [False]


def test_function_can_be_passed_by_keyword_as_to_any_context_decorator(cluster: Any) -> None:
    assert not cluster.lock('export')(func=is_free)(cluster)

"""A proxy is cheap to make, so `client.object(Shop).flags.get()` can be written for each call."""

from typing import Annotated, Generic, TypeVar
from unittest import mock

import pytest
import pytest_asyncio

from consensual import at_caller
from consensual.collections import Counter, Dict
from tests.support.objects.workers import one_node

pytestmark = [pytest.mark.asyncio, pytest.mark.looptime]

T = TypeVar('T')
evaluations = []


def noted(type_):
    evaluations.append(type_)
    return type_


class Section(Generic[T]):
    flags: 'noted(Dict[str, T])'

    def __init__(self):
        self.flags = Dict[str, bool]()


class Shop:
    section: 'noted(Section[bool])'

    def __init__(self):
        self.section = Section[bool]()

    @at_caller
    async def greet(self):
        return 'real'


@pytest_asyncio.fixture
async def cluster():
    async with one_node(Shop()) as cluster:
        yield cluster


async def test_annotations_are_evaluated_only_for_the_first_proxy(cluster):
    await cluster.object(Shop).section.flags.set('dark', True)
    evaluations.clear()
    assert await cluster.object(Shop).section.flags.get('dark') is True
    assert evaluations == []


async def test_part_is_found_once_its_annotation_is_defined(cluster, monkeypatch):
    class Early:
        visits: 'Late'  # noqa: F821 - defined below

    with pytest.raises(TypeError, match='has no commands'):
        cluster.object(Early)
    monkeypatch.setitem(globals(), 'Late', Counter)
    assert repr(cluster.object(Early).visits) == 'RemoteObject(visits.Counter)'


async def test_type_argument_need_not_be_hashable(cluster):
    proxy = cluster.object(Section[Annotated[bool, []]])
    assert repr(proxy.flags) == 'RemoteObject(flags.Dict)'


async def test_patched_method_is_the_real_one_again_after_the_patch(cluster):
    async def fake(_):
        return 'fake'

    with mock.patch.object(Shop, 'greet', at_caller(fake)):
        assert await cluster.object(Shop).greet() == 'fake'
    assert await cluster.object(Shop).greet() == 'real'

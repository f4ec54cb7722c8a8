"""Dataclasses that inherit from a container. msgspec's decoder would crash the interpreter."""

from collections import OrderedDict, deque
from dataclasses import dataclass, field, make_dataclass
from typing import Any

import attrs
import pytest

from consensual.raft import RELEASE
from consensual.raft.errors import InvalidParameters
from tests.support.objects.holders import Replica


@dataclass
class Blob(dict[str, Any]):
    size: int
    tags: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.update(size=self.size, tags=self.tags)


@dataclass
class OrderedBlob(Blob, OrderedDict[str, Any]):
    pass


@attrs.define(slots=False)
class Sizes(set[int]):
    size: int

    def __attrs_post_init__(self) -> None:
        self.add(self.size)


@dataclass
class Line(deque[int]):
    size: int

    def __post_init__(self) -> None:
        self.append(self.size)


@pytest.mark.parametrize('protocol', [2, 5, RELEASE])
@pytest.mark.parametrize('cls', [Blob, OrderedBlob, Sizes, Line])
def test_record_arrives_with_the_items_that_its_hook_adds(cls: Any, protocol: int) -> None:
    replica = Replica(cls, protocol=protocol)
    results = [replica.add(cls(1)), replica.apply(replica.admit('{"value":{"size":1}}'))]
    restored = Replica(cls, protocol=protocol).restore(replica.capture())
    assert [(each, [*each]) for each in results + restored] == [(cls(1), [*cls(1)])] * 4


def test_item_that_a_copy_would_lack_is_reported() -> None:
    replica = Replica(Blob)
    blob = Blob(1)
    blob['owner'] = 'ann'
    with pytest.raises(InvalidParameters, match='items'):
        replica.send(blob)
    replica.state.values.append(blob)
    with pytest.raises(ValueError, match='items'):
        replica.capture()


@pytest.mark.parametrize('count', [1, 20])
def test_attribute_that_a_copy_would_lack_is_reported(count: int) -> None:
    replica = Replica(Blob)
    replica.state.values = [Blob(1) for _ in range(count)]
    replica.state.values[-1].owner = 'ann'
    with pytest.raises(ValueError, match='owner'):
        replica.capture()


def test_field_that_is_always_none_keeps_the_schema_of_an_ordinary_record() -> None:
    schemas = set()
    for base in object, dict:
        blob = make_dataclass('Blob', [('name', str, None)], bases=(base,))
        file = make_dataclass('File', [('blob', blob | None, None)])
        replica = Replica(file)
        assert replica.add(file()) == file()
        schemas.add(replica.machine.shape)
    assert len(schemas) == 1


def test_record_can_be_a_default() -> None:
    file = make_dataclass('File', [('blobs', list[Blob], field(default_factory=lambda: [Blob(1)]))])
    replica = Replica(file)
    assert replica.apply(replica.admit('{"value":{}}')) == file()

"""Later simulations of a class reuse the analysis of its types, but never an outdated one."""

import gc
from dataclasses import dataclass, field, make_dataclass
from typing import Annotated, Any

import pytest

from consensual import Conversion, command, register_type
from consensual.collections import Cron, Queue
from consensual.objects.machine import MethodMachine
from consensual.testing import Simulation, settle
from tests.support.heap import only_new_objects
from tests.support.work import count_calls


@dataclass
class Tally:
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1


def holder_of(**parts: Any) -> type:
    fields = [(name, type_, field(default_factory=type_)) for name, type_ in parts.items()]
    return make_dataclass('Holder', fields, bases=(Tally,))


def simulate(cls: type, nodes: int = 1) -> None:
    with Simulation(cls) as simulation:
        node = simulation.start_cluster(nodes)[0]
        node.call(node.machine.add()).result()
        settle(simulation)


@pytest.mark.more
def test_types_of_a_queue_are_not_analysed_again() -> None:
    def count(cls: type) -> int:
        simulate(cls)
        with count_calls() as calls:
            simulate(cls, nodes=3)
        return calls[0]

    assert count(holder_of(jobs=Queue[str])) < 4.5 * count(Tally)


@pytest.mark.more
@pytest.mark.parametrize('part', [Cron, holder_of(inner=holder_of(innermost=Tally))])
def test_simulation_with_nested_parts_leaves_no_class_behind(part: type) -> None:
    cls = holder_of(part=part)
    simulate(cls)
    with only_new_objects():
        simulate(cls)
        gc.collect()
        assert [each for each in gc.get_objects() if isinstance(each, type)] == []


def test_nested_parts_of_one_class_have_the_schema_of_two_equal_classes() -> None:
    class Twin(Tally):
        pass

    same, distinct = (holder_of(part=holder_of(a=Tally, b=cls)) for cls in (Tally, Twin))
    assert MethodMachine(same()).shape == MethodMachine(distinct()).shape


def test_changed_default_of_a_nested_part_changes_the_schema() -> None:
    class Limited(Tally):
        limit: int = 1234

    cls = holder_of(part=holder_of(inner=Limited))
    before = MethodMachine(cls()).shape
    Limited.limit = 5678
    assert MethodMachine(cls()).shape == before.replace('1234', '5678') != before


def test_new_conversion_applies_to_an_annotation_that_was_already_analysed() -> None:
    class Code(str):
        __slots__ = ()

    cls = holder_of(codes=list[Code])
    for stored in int, str:
        register_type(Code, Conversion(stored, dump=stored, load=Code))
        assert MethodMachine(cls(codes=[Code(1)])).snapshot()['codes'] == [stored(1)]


def test_annotation_need_not_be_hashable() -> None:
    cls = holder_of(weights=list[Annotated[int, {'unit': 'kg'}]])
    assert MethodMachine(cls(weights=[1])).snapshot()['weights'] == [1]

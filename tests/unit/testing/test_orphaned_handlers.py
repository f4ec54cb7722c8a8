"""`settle` finds a handler that still writes to the state from before a `restore`."""

import pytest

from consensual.testing import InvariantsBroken, Simulation, settle


class Store:
    def __init__(self):
        self.items = {}
        self.processors = {'first': self.put, 'second': self.make_handler()}

    def make_handler(self):
        return self.put

    def put(self, pairs):
        self.items.update(pairs)

    def reset(self):
        self.items.clear()

    def snapshot(self):
        return dict(self.items)

    def restore(self, value):
        self.items = value


class BoundMethod(Store):
    def make_handler(self):
        return self.items.update


class Closure(Store):
    def make_handler(self):
        items = self.items
        return lambda pairs: items.update(**pairs)


class RestoresInPlace(BoundMethod):
    def restore(self, value):
        self.items.clear()
        self.items.update(value)


class NeverEmpty(Store):
    def restore(self, value):
        self.last = max(value)
        self.items = value


class Async(Store):
    async def put(self, pairs):
        self.items.update(pairs)


def simulate(cls: type[Store]) -> None:
    with Simulation(cls, is_traced=False) as simulation:
        node = simulation.start_cluster(1)[0]
        node.execute('first', {'a': 1}).result()
        node.execute('second', {'a': 1}).result()  # changes nothing, and so proves nothing
        node.execute('second', {'b': 2}).result()
        settle(simulation)


@pytest.mark.parametrize('cls', [BoundMethod, Closure])
def test_handler_of_a_replaced_container_is_reported(cls: type[Store]) -> None:
    with pytest.raises(InvariantsBroken, match=r'second\({"b":2}\) no longer changes the state'):
        simulate(cls)


@pytest.mark.parametrize('cls', [Store, RestoresInPlace, NeverEmpty, Async])
def test_correct_handler_passes(cls: type[Store]) -> None:
    simulate(cls)

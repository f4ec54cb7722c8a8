"""An object with conditions, and its simulation."""

from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest

from consensual.collections import Queue, Semaphore
from consensual.testing import Simulation
from tests.support.objects.shelf import Shelf


@dataclass
class Depot:
    shelf: Shelf = field(default_factory=Shelf)
    jobs: Queue[int] = field(default_factory=Queue)
    permit: Semaphore = field(default_factory=lambda: Semaphore(1))


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    with Simulation(Depot, seed=1, is_watched=False, is_traced=False) as simulation:
        yield simulation

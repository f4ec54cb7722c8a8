"""Ready parts for a replicated object: containers, a work queue, and ways to coordinate processes.

Each can be the `state` of a `Cluster`, or an annotated attribute of it: `jobs: Queue[Mail]`. They
use only the public API, so they are also examples for parts of your own.

Their attributes are stored data, and the names of their commands are in logs. So a later release
may add some, but must not change or remove any.
"""

from consensual.collections.barrier import Barrier
from consensual.collections.containers import Counter, Dict, List, Set
from consensual.collections.group import Group
from consensual.collections.queue import Delivery, Queue, QueueSizes
from consensual.collections.semaphore import Semaphore

__all__ = [
    'Barrier',
    'Counter',
    'Delivery',
    'Dict',
    'Group',
    'List',
    'Queue',
    'QueueSizes',
    'Semaphore',
    'Set',
]

"""Undoes changes that a query makes to a replicated object: only one node would have them."""

import logging
from collections.abc import Callable, Collection
from time import perf_counter
from typing import Any

from consensual.objects.attributes import Attributes

logger = logging.getLogger('consensual')

SHARE = 0.01
"""The share of all time that checks may take. So most queries of a large object are not checked."""


class QueryCheck:
    """Compares an object before and after its queries.

    attributes: the state of the object, or of each of its parts if it consists of several objects.
    """

    def __init__(self, attributes: Collection[Attributes]) -> None:
        self._attributes = attributes
        self._next_time = 0.0
        self._reported: set[str] = set()

    def run(self, query: Callable[[Any], Any], name: str, arguments: Any) -> Any:
        """Return the result of a query. If it has changed the object, undo that, and warn once.

        A change is not an error: the result is right, and earlier releases allowed such queries.
        """
        begin = perf_counter()
        if begin < self._next_time:
            return query(arguments)
        before = [(each, each.encode()) for each in self._attributes]
        # Twice the time so far, because `undo` encodes the object again.
        self._next_time = begin + 2 * (perf_counter() - begin) / SHARE
        try:
            return query(arguments)
        finally:
            changes = [change for each, texts in before if (change := each.undo(texts))]
            if changes and name not in self._reported:
                self._reported.add(name)
                logger.warning(
                    'the query %s has changed %s on this node only, so the change was undone: mark '
                    'the method with @command',
                    name,
                    ', '.join(changes),
                )

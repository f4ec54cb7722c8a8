"""`only_new_objects`: makes the garbage collector fast for tests that use it."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def only_new_objects() -> Iterator[None]:
    """Let `gc.collect` and `gc.get_objects` ignore the objects that exist before the block.

    They stay frozen: `gc.unfreeze` would also undo what `tests/conftest.py` has frozen.
    """
    gc.collect()
    gc.freeze()
    yield

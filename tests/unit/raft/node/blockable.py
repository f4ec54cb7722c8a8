"""Runs a test on an event loop that it can block."""

from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any

from tests.support.blockable_loop import BlockableLoop


def on_blockable_loop(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    @wraps(test)
    def run(**arguments: Any) -> None:
        loop = BlockableLoop(end=900, idle_timeout=2, noop_cycles=0)
        try:
            loop.run_until_complete(test(**arguments))
        finally:
            loop.close()

    return run

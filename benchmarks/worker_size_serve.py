"""Worker: `consensual serve`, which also measures the turns of its event loop.

Arguments: those of `consensual`. Prints the longest turn for each line on standard input.
"""

import asyncio
import json
import logging
import sys
import threading

import prometheus_client
from steady import TimedSelector, TurnTimer

import consensual.http.rest.routes
from consensual.cli import script

LOADED_EARLY = prometheus_client, consensual.http.rest.routes
"""A node imports these when it starts. That would be the longest turn of its event loop."""


class Policy(asyncio.DefaultEventLoopPolicy):
    """Makes event loops that measure their turns."""

    def __init__(self, timer: TurnTimer) -> None:
        super().__init__()
        self._timer = timer

    def new_event_loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.SelectorEventLoop(TimedSelector(self._timer))


def answer(timer: TurnTimer) -> None:
    """Answer requests, in a thread of its own."""
    for _ in sys.stdin:
        print(json.dumps({'turn_ms': timer.take_ms()}), flush=True)


if __name__ == '__main__':
    logging.disable(logging.INFO)
    turns = TurnTimer()
    asyncio.set_event_loop_policy(Policy(turns))
    threading.Thread(target=answer, args=[turns], daemon=True).start()
    sys.exit(script())

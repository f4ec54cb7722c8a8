"""Worker: `consensual serve`, which also measures the turns of its event loop.

Arguments: those of `consensual`. Prints the longest turn for each line on standard input.
"""

import asyncio
import json
import logging
import sys
import threading

import prometheus_client

import consensual.http.rest.routes
from benchmarks.workers.steady import TimedSelector, TurnTimer
from consensual.cli import script

LOADED_EARLY = prometheus_client, consensual.http.rest.routes
"""A node imports these when it starts. That would be the longest turn of its event loop."""


def answer(timer: TurnTimer) -> None:
    """Answer requests, in a thread of its own."""
    for _ in sys.stdin:
        print(json.dumps({'turn_ms': timer.take_ms()}), flush=True)


if __name__ == '__main__':
    logging.disable(logging.INFO)
    turns = TurnTimer()
    sys.modules['uvloop'] = None  # its turns cannot be measured
    asyncio.new_event_loop = lambda: asyncio.SelectorEventLoop(TimedSelector(turns))
    threading.Thread(target=answer, args=[turns], daemon=True).start()
    sys.exit(script())

"""The worker's side of `workers.Worker`: runs operations that the parent process requests."""

import asyncio
import json
import sys
from collections.abc import Coroutine


async def serve(operations: object) -> None:
    """Call methods of the object as requested on standard input, one by one, until it ends.

    Each request and each result is a line of JSON.
    """
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    while line := await reader.readline():
        request = json.loads(line)
        operation = getattr(operations, request.pop('operation'))
        print(json.dumps(await operation(**request)), flush=True)


def run(main: Coroutine[None, None, None]) -> None:
    """Run a worker as `consensual serve` does: on uvloop, if that is installed."""
    try:
        from uvloop import new_event_loop  # noqa: PLC0415
    except ImportError:
        new_event_loop = asyncio.new_event_loop
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(main)

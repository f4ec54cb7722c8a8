"""Worker: a `Cluster` with a `Store`, which leaves the garbage collector at its defaults.

Arguments: URL DIRECTORY HEARTBEAT PEER... Prints the longest turn for each line on standard input.
"""

import asyncio
import sys
import threading

from benchmarks.workers.size_serve import answer
from benchmarks.workers.steady import TimedSelector, TurnTimer
from consensual import Cluster, Store


async def main(url: str, directory: str, heartbeat: str, *peers: str) -> None:
    cluster = Cluster(url, peers=peers, state=Store(), data=directory, heartbeat=float(heartbeat))
    await cluster.serve_forever()


if __name__ == '__main__':
    turns = TurnTimer()
    threading.Thread(target=answer, args=[turns], daemon=True).start()
    with asyncio.Runner(
        loop_factory=lambda: asyncio.SelectorEventLoop(TimedSelector(turns))
    ) as runner:
        runner.run(main(*sys.argv[1:]))

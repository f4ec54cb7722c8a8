"""Worker: `Node.enqueue` on three nodes in memory. Arguments: counts|time enqueue 1 TIMES.

It uses only the public API, so that it also runs with the library of another checkout.
"""

# ruff: noqa: E402 - the clocks are replaced before the library is imported
import asyncio
import logging
import sys

from benchmarks.workers import cost_meters

LOOP = cost_meters.VirtualLoop()
cost_meters.replace_clocks_and_seeds(LOOP)

from yarl import URL

from consensual.raft import Node, communication


async def main(meter: str, times: int) -> None:
    network: dict[str, Node] = {}
    done: list[int] = []
    urls = [URL(f'http://127.0.0.1:{port}') for port in (1, 2, 3)]  # only names: nothing listens
    nodes = []
    for url in urls:
        sender = communication.Sender([url], network)
        nodes.append(
            Node.from_url(url, processors={'add': done.append}, sender=sender, heartbeat=1)
        )
        communication.Receiver(nodes[-1], network).start()
    leader = nodes[0]

    async def enqueue(count: int) -> None:
        for number in range(count):
            if error := await leader.enqueue('add', number):
                raise SystemExit(error)

    if error := await leader.solo() or await leader.attach_nodes(urls[1:]):
        raise SystemExit(error)
    await enqueue(1)
    await asyncio.sleep(cost_meters.SETTLING_TIME)
    await enqueue(5)
    with cost_meters.reporting(meter, lambda: leader.status.last_count, times):
        await enqueue(times)
    logging.disable(logging.WARNING)  # the nodes lose each other as they stop
    await asyncio.gather(*(node.stop() for node in nodes))


if __name__ == '__main__':
    with asyncio.Runner(loop_factory=lambda: LOOP) as runner:
        runner.run(main(sys.argv[1], int(sys.argv[4])))

"""Raft on the application's own port. Run one process for each address: see examples/README.md."""

import asyncio
import os
from contextlib import aclosing, suppress
from functools import partial
from socket import socket

import uvicorn
from fastapi import FastAPI
from fastapi_receiver import RouteReceiver, router
from fastapi_sender import RouteSender

from consensual import Cluster
from consensual.collections import Counter

app = FastAPI()
app.include_router(router)


@app.get('/visits')
async def count() -> int:
    return await app.state.cluster.state.get()


@app.post('/visits')
async def visit() -> int:
    return await app.state.cluster.state.add(1)


class Server(uvicorn.Server):
    async def shutdown(self, sockets: list[socket] | None = None) -> None:
        await app.state.cluster.stop()  # needs the port, to agree on a snapshot and hand over
        await super().shutdown(sockets)


async def serve(cluster: Cluster) -> None:
    app.state.cluster = cluster
    url = cluster.node.url
    await cluster.start()  # `ready()` would wait for ever: the port is not open yet
    try:
        await Server(uvicorn.Config(app, url.host, url.port, access_log=False)).serve()
    finally:
        await cluster.stop()  # if uvicorn could not start


async def main(url: str, peers: list[str], secret: str) -> None:
    receiver = partial(RouteReceiver, app, secret)
    async with aclosing(RouteSender(secret)) as sender:
        cluster = Cluster(
            url, peers=peers, state=Counter(), data='visits', sender=sender, receiver=receiver
        )
        await serve(cluster)


if __name__ == '__main__':
    with suppress(KeyboardInterrupt):  # uvicorn raises the signal again after its shutdown
        asyncio.run(main(os.environ['NODE'], os.environ['PEERS'].split(), os.environ['SECRET']))

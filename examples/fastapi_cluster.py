"""Raft on the application's own port. Run one process for each address: see examples/README.md."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from os import environ, getenv

from fastapi import FastAPI
from fastapi_receiver import RouteReceiver, router
from fastapi_sender import RouteSender
from fastapi_server import serve

from consensual import Cluster
from consensual.collections import Queue


async def send_mail(address: str) -> None:
    print('a mail to', address, flush=True)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    stop = asyncio.Event()
    worker = asyncio.create_task(app.state.cluster.state.work(send_mail, stop=stop))
    yield
    stop.set()
    await worker  # finishes its job, and reports it


app = FastAPI(lifespan=lifespan)
app.include_router(router)


@app.post('/mails')
async def add_mail(address: str) -> str:
    await app.state.cluster.state.put(address)
    return 'queued'


async def main(secret: str) -> None:
    async with aclosing(RouteSender(secret)) as sender:
        cluster = Cluster(
            environ['NODE'],
            peers=environ['PEERS'].split(),
            state=Queue[str](),
            data='mails',
            sender=sender,
            receiver=partial(RouteReceiver, app, secret),
            bind=getenv('BIND'),  # a second port: for the command line, the dashboard and metrics
            client_token=getenv('BIND_TOKEN'),
        )
        await serve(app, cluster, ssl_certfile=getenv('CERTIFICATE'), ssl_keyfile=getenv('KEY'))


if __name__ == '__main__':
    with suppress(KeyboardInterrupt):  # uvicorn raises the signal again after its shutdown
        asyncio.run(main(environ['SECRET']))

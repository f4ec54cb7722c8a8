"""Runs uvicorn and a node that shares its port, and stops them in the right order."""

from socket import socket
from typing import Any

import uvicorn
from fastapi import FastAPI

from consensual import Cluster


class Server(uvicorn.Server):
    def __init__(self, config: uvicorn.Config, cluster: Cluster[Any]) -> None:
        super().__init__(config)
        self._cluster = cluster

    async def shutdown(self, sockets: list[socket] | None = None) -> None:
        await self.lifespan.shutdown()  # workers need the cluster, to report their last jobs
        await self._cluster.stop()  # needs the port, to agree on a snapshot and hand over
        await super().shutdown(sockets)


async def serve(app: FastAPI, cluster: Cluster[Any], **options: Any) -> None:
    """Serve until SIGTERM or Ctrl-C. The options are those of `uvicorn.Config`."""
    app.state.cluster = cluster
    url = cluster.node.url
    if (url.scheme == 'https') != bool(options.get('ssl_certfile')):
        raise ValueError(f'{url}: give a certificate for an https address, and only for that')
    config = uvicorn.Config(app, url.host, url.port, access_log=False, **options)
    await cluster.start()  # `ready()` would wait for ever: the port is not open yet
    try:
        await Server(config, cluster).serve()
    finally:
        await cluster.stop()  # if uvicorn could not start

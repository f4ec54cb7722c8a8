"""Lets the REST requests in progress finish before a node shuts down, and rejects new ones."""

from asyncio import Event
from contextlib import suppress

from aiohttp import web

from consensual._host.timeouts import timeout as time_limit
from consensual._net.messages import Handler, error_response
from consensual.raft.errors import NodeStopped


class RequestsInFlight:
    """Counts the REST requests in progress that may change something: all but GET and HEAD.

    Before a shutdown, `drain` waits until they are finished.
    """

    def __init__(self) -> None:
        self._count_in_flight = 0
        self._is_draining = False
        self._all_responded = Event()  # set when the last counted request is finished

    def install(self, app: web.Application) -> None:
        """Add the middleware that counts requests. The application must not run yet."""
        app.middlewares.append(self._count)

    async def drain(self, timeout: float) -> None:
        """Reject new requests, and wait until those in progress are finished.

        Rejected requests have no effect, so they can safely be sent to another node.
        timeout: seconds to wait.
        """
        self._is_draining = True
        with suppress(TimeoutError):
            async with time_limit(timeout):
                while self._count_in_flight:
                    self._all_responded.clear()
                    await self._all_responded.wait()

    @web.middleware
    async def _count(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        # While draining, GET is still served, because other nodes open their connections with it.
        # Only `GET /ready` is rejected, so that load balancers send no more requests here.
        is_reading = request.method in ('GET', 'HEAD')
        if self._is_draining and (not is_reading or request.path.endswith('/ready')):
            from consensual.etcd import api as etcd  # noqa: PLC0415 - imported lazily

            # Clients of etcd switch to another node only if the error has etcd's code. Otherwise
            # Patroni, which uses etcd for PostgreSQL failover, would stop its database.
            error = NodeStopped('the node is shutting down: use another node')
            is_etcd = etcd.is_etcd_path(request.path)
            rejection = etcd.error_response(error) if is_etcd else error_response(503, str(error))
            rejection.force_close()
            return rejection
        if is_reading:
            return await handler(request)
        self._count_in_flight += 1
        try:
            return await handler(request)
        finally:
            self._count_in_flight -= 1
            if not self._count_in_flight:
                self._all_responded.set()

"""Receives the messages of a node on a route of FastAPI: see docs/guides/transport.md."""

import json
from hmac import compare_digest

from fastapi import APIRouter, FastAPI, Request
from fastapi.responses import JSONResponse, Response
from starlette.requests import ClientDisconnect

from consensual import raft

BODY_LIMIT = 7 << 20  # bytes; the largest message has 6.5 MiB
router = APIRouter(include_in_schema=False)


class RouteReceiver(raft.Receiver):
    is_running = False

    def __init__(self, app: FastAPI, secret: str, node: raft.Endpoint) -> None:
        if not secret:
            raise ValueError('the secret is empty: give the same random one to all nodes')
        self._app = app
        self.authorization = f'Bearer {secret}'.encode()
        self.node = node

    def start(self) -> None:
        if hasattr(self._app.state, 'raft'):
            raise (RuntimeError if self.is_running else OSError)('/raft is already in use')
        self._app.state.raft = self
        self.is_running = True

    def stop(self) -> None:
        if self.is_running:
            del self._app.state.raft
            self.is_running = False


@router.post('/raft')
async def receive(request: Request) -> Response:
    receiver = getattr(request.app.state, 'raft', None)
    if receiver is None:
        return Response(status_code=503)
    authorization = request.headers.get('Authorization', '').encode('latin-1')
    if not compare_digest(authorization, receiver.authorization):  # before the body is read
        return Response(status_code=403)
    body = bytearray()
    try:
        async for chunk in request.stream():  # a request need not state its length
            body += chunk
            if len(body) > BODY_LIMIT:
                return Response(status_code=413)
        if not receiver.is_running:  # it has stopped meanwhile
            return Response(status_code=503)
        kind, data = json.loads(body)
        return JSONResponse(await receiver.node.receive(kind=raft.MessageKind(kind), message=data))
    except (ClientDisconnect, TypeError, ValueError):
        return Response(status_code=400)
    except raft.ConsensualError:
        return Response(status_code=503)

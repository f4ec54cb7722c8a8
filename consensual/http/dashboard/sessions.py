"""The browsers that have logged in to the web page of a node.

A cookie holds a random session id, which this node stores, and deletes at logout. So a copy of the
cookie is of no use after the browser has logged out.
"""

import re
import secrets

from aiohttp import web

SESSION_LIMIT = 1000
"""Maximum number of sessions. A further login ends the oldest one."""


class Sessions:
    """The sessions of one node. They end when the node's process ends.

    cookie: the name of the cookie. Browsers send the cookies of a host to all of its ports, so each
        node has its own name.
    """

    def __init__(self, node_id: str) -> None:
        self.cookie = 'consensual_session_' + re.sub(r'[^\w.-]', '-', node_id, flags=re.ASCII)
        self._sessions: dict[str, None] = {}  # the oldest one first

    def begin(self, response: web.Response, request: web.Request) -> None:
        """Begin a session, whose cookie the response sets."""
        session = secrets.token_urlsafe()
        self._sessions[session] = None
        if len(self._sessions) > SESSION_LIMIT:
            del self._sessions[next(iter(self._sessions))]
        response.set_cookie(
            self.cookie,
            session,
            path=_path_of(request),
            secure=request.secure,
            httponly=True,
            samesite='Strict',
        )

    def end(self, response: web.Response, request: web.Request) -> None:
        """End the session of the browser, if it has one, and delete its cookie."""
        self._sessions.pop(request.cookies.get(self.cookie, ''), None)
        response.del_cookie(self.cookie, path=_path_of(request))

    def includes(self, request: web.Request) -> bool:
        """Return whether the browser that sends the request has logged in."""
        return request.cookies.get(self.cookie) in self._sessions


def _path_of(request: web.Request) -> str:
    """Return the path of the page, which may be part of a larger application."""
    return request.path.removesuffix('page/session')

"""The routes of the web page. `Rest` checks the requests before they arrive here."""

from collections.abc import Mapping
from functools import cached_property
from typing import Any

from aiohttp import web
from msgspec import json

from consensual import raft
from consensual.http.access import Access, refuse_foreign_cookie
from consensual.http.dashboard.cluster_view import ClusterView
from consensual.http.dashboard.files import SECURITY_HEADERS, PageFile, load_page
from consensual.http.dashboard.sessions import Sessions
from consensual.http.responses import json_response
from consensual.raft.errors import UnknownQuery

KEYS_SHOWN = 50
"""Number of keys in one response."""

VALUE_LIMIT = 2000
"""Characters of a value that the page shows."""


class Dashboard:
    """Handles the requests of the web page of one node."""

    def __init__(self, node: 'raft.Node', access: Access) -> None:
        self._node = node
        self._access = access
        self._view = ClusterView(node)
        self._sessions = Sessions(node.status.id)

    async def close(self) -> None:
        """Stop collecting reports."""
        await self._view.close()

    def check(self, request: web.Request) -> None:
        """Check that the node's own web page makes the request, with a login if a token is set.

        A session only allows a browser to read what the page shows. Raises `HTTPUnauthorized` or
        `HTTPForbidden`.
        """
        refuse_foreign_cookie(request)
        if not (self._access.needs_token and self._sessions.includes(request)):
            self._access.check_client(request)

    @cached_property
    def _files(self) -> Mapping[str, PageFile]:
        return load_page(__package__)

    async def index(self, _: web.Request) -> web.StreamResponse:
        """Return the page. It contains no data."""
        return self._files['index.html'].response()

    async def file(self, request: web.Request) -> web.StreamResponse:
        """Return a script, style sheet or picture of the page."""
        file = self._files.get(request.match_info['file'])
        if file is None:
            raise web.HTTPNotFound
        return file.response()

    async def log_in(self, request: web.Request) -> web.StreamResponse:
        """Set a session cookie, so that the browser does not have to keep the token."""
        response = _answer(None)
        self._sessions.begin(response, request)
        return response

    async def log_out(self, request: web.Request) -> web.StreamResponse:
        """End the session, also for copies of the cookie."""
        response = _answer(None)
        self._sessions.end(response, request)
        return response

    async def state(self, _: web.Request) -> web.StreamResponse:
        """Return what the page shows, apart from the keys of a key-value store."""
        state = self._view.read()
        state['has_keys'] = self._has_keys()
        state['needs_token'] = self._access.needs_token
        return _answer(state)

    async def keys(self, request: web.Request) -> web.StreamResponse:
        """Return some keys of a key-value store, as this node has them, with their values as text.

        The query parameter `prefix` selects keys, and `after` is the last key already shown.
        """
        if not self._has_keys():
            raise UnknownQuery('the state machine of this node is not a key-value store')
        parameters = {
            'prefix': request.query.get('prefix', ''),
            'after': request.query.get('after', ''),
            'limit': KEYS_SHOWN,
        }
        found = await self._node.query('range', parameters, consistency='local')
        items = []
        for item in found['items']:
            text = json.encode(item['value']).decode()  # JavaScript would change large numbers
            shown = text if len(text) <= VALUE_LIMIT else f'{text[:VALUE_LIMIT]}…'
            items.append({**item, 'value': shown})
        return _answer({'items': items, 'more': found['more']})

    def _has_keys(self) -> bool:
        return {'get', 'range', 'changes'} <= self._node.queries.keys()


def _answer(result: Any) -> web.Response:
    response = json_response(result)
    response.headers.update(SECURITY_HEADERS)
    return response

"""The files of web pages, and the headers with which they are served."""

from collections.abc import Mapping
from importlib.resources import files
from typing import NamedTuple

from aiohttp import web

CONTENT_TYPES = {
    'html': 'text/html',
    'css': 'text/css',
    'js': 'text/javascript',
    'svg': 'image/svg+xml',
}
SECURITY_HEADERS = {
    'Content-Security-Policy': "default-src 'self'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'",
    'X-Frame-Options': 'DENY',
    'X-Content-Type-Options': 'nosniff',
    'Referrer-Policy': 'no-referrer',
    'Cross-Origin-Resource-Policy': 'same-origin',
    'Cache-Control': 'no-store',
}
"""These headers forbid inline scripts, files from other servers, and showing a page in a frame."""


class PageFile(NamedTuple):
    """A file of a web page."""

    content: bytes
    content_type: str

    def response(self) -> web.Response:
        """Return a response with the file."""
        return web.Response(
            body=self.content,
            content_type=self.content_type,
            charset='utf-8',
            headers=SECURITY_HEADERS,
        )


def load_page(package: str) -> Mapping[str, PageFile]:
    """Return the files of a page by name: those of the package, and those that all pages share.

    package: name of a package with a folder `page`.
    """
    folders = files('consensual.http.dashboard') / 'shared', files(package) / 'page'
    return {
        path.name: PageFile(path.read_bytes(), CONTENT_TYPES[path.name.rpartition('.')[2]])
        for folder in folders
        for path in folder.iterdir()
    }

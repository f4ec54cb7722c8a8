"""Raw connections to the port that serves gRPC."""

import asyncio
from contextlib import suppress

PREFACE = b'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n' + b'\0\0\0\4\0\0\0\0\0'
"""The beginning of an HTTP/2 connection, with empty settings."""


async def until_closed(reader: asyncio.StreamReader) -> None:
    async with asyncio.timeout(60):
        with suppress(ConnectionError):
            await reader.read()

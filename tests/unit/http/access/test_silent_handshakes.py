"""Connections without a TLS handshake need no token, so they must leave no memory behind."""

import asyncio
import gc
import ssl
from asyncio.sslproto import SSLProtocol

import pytest
import trustme

from consensual._net.listener import Port
from consensual.testing.free_ports import free_url
from tests.support.heap import only_new_objects
from tests.support.waiting import until

CONNECTIONS = 10


@pytest.mark.asyncio(loop_factories=['asyncio'])  # uvloop has a class of its own
async def test_memory_of_silent_tls_handshakes_is_free_without_the_garbage_collector(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each handshake has a buffer of 256 KiB. The garbage collector may run much later."""
    monkeypatch.setattr(
        'consensual._net.listener.HANDSHAKE_TIMEOUT', 3600.0
    )  # it must not free them
    url, context = free_url(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.CA().issue_cert('127.0.0.1').configure_cert(context)
    port = Port('127.0.0.1', url.port or 0, context)
    await port.open(asyncio.Protocol)
    gc.disable()
    try:
        with only_new_objects():
            opened = [await asyncio.open_connection(url.host, url.port) for _ in range(CONNECTIONS)]
            await until(lambda: count_handshakes() == CONNECTIONS)
            for reader, writer in opened:
                writer.write_eof()
                await asyncio.wait_for(reader.read(), 60)  # until the port closes the connection
                writer.close()
            await until(lambda: count_handshakes() == 0)
    finally:
        gc.enable()
        await port.close()


def count_handshakes() -> int:
    return sum(issubclass(type(it), SSLProtocol) for it in gc.get_objects())

"""A port that is closed leaves no connection open."""

import asyncio
import gc
import socket
import sys
import warnings

import pytest

from consensual._net.listener import Port
from consensual.testing.free_ports import free_url


class Closing(asyncio.Protocol):
    def connection_made(self, transport):
        transport.close()


@pytest.mark.asyncio
@pytest.mark.skipif(sys.platform == 'win32', reason='its event loop accepts connections itself')
@pytest.mark.parametrize('iterations', range(4))
async def test_connection_that_arrives_just_before_is_closed(iterations):
    number = free_url().port
    port = Port('127.0.0.1', number, None)
    await port.open(Closing)
    await asyncio.sleep(0)
    with (
        socket.create_connection(('127.0.0.1', number)),
        warnings.catch_warnings(record=True, action='always') as caught,
    ):
        for _ in range(iterations):
            await asyncio.sleep(0)
        await port.close()
        await asyncio.sleep(0)
        gc.collect(1)
    assert caught == []

"""The filter that `Receiver.install` adds to aiohttp's logger does not harm the application."""

import logging
from itertools import count

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from consensual import Node
from consensual.http import Receiver, Sender
from consensual.testing.free_ports import free_url


@pytest.mark.asyncio
@pytest.mark.parametrize('link', ['__cause__', '__context__'])
@pytest.mark.parametrize('length', [1, 2])
async def test_error_whose_causes_form_a_cycle_is_logged(link, length, caplog):
    reads = count()

    class ViewError(Exception):
        def __getattribute__(self, name):
            if name == link and next(reads) == 1000:
                raise RuntimeError('the causes are being followed endlessly')
            return super().__getattribute__(name)

    errors = [ViewError('out of stock') for _ in range(length)]
    for number, error in enumerate(errors):
        setattr(error, link, errors[number - 1])
    url, app = free_url(), web.Application()
    Receiver(Node.from_url(url, sender=Sender(url))).install(app)
    async with TestServer(app):
        logging.getLogger('aiohttp.server').error('a view failed', exc_info=errors[0])
    assert 'out of stock' in caplog.text

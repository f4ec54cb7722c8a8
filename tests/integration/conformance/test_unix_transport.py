"""A rule that the suite cannot check for the Unix socket example without its wire format."""

import asyncio
import json
import sys
from contextlib import closing
from runpy import run_path
from tempfile import TemporaryDirectory

import pytest
from yarl import URL

from consensual.testing.conformance.transport.harness import KIND, FakeNode, echo
from tests.support.pages import ROOT


@pytest.mark.skipif(sys.platform == 'win32', reason='Unix sockets are needed')
@pytest.mark.asyncio
async def test_message_that_ends_after_stop_does_not_reach_the_node() -> None:
    example = run_path(str(ROOT / 'examples' / 'unix_sockets' / 'unix_transport.py'))
    with TemporaryDirectory() as folder:  # `tmp_path` can be too long for a socket
        node = FakeNode(URL(f'unix://a{folder}/a.sock'), echo)
        receiver = example['UnixReceiver'](node)
        await receiver.start()
        reader, writer = await asyncio.open_unix_connection(node.url.path)
        with closing(writer):
            writer.write(json.dumps([KIND, {'is': 'late'}]).encode())
            # Connections are accepted in order, so the first one is open after this reply.
            await example['call'](node.url.path, json.dumps([KIND, {'is': 'early'}]).encode())
            await receiver.stop()
            writer.write_eof()
            assert (await reader.read(), node.arrived) == (b'', [(KIND, {'is': 'early'})])

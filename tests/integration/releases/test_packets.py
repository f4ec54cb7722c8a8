"""`OneWayTransport` reads and writes the frozen packets of each release."""

import asyncio
import re
import tomllib
from pathlib import Path

import pytest

from tests.support.marks import in_virtual_time
from tests.support.packets import A, B, Network, pack

pytestmark = in_virtual_time

SAMPLES = tomllib.loads(Path(__file__).with_name('packets.toml').read_text(encoding='utf-8'))


@pytest.mark.every_turn
@pytest.mark.parametrize('release', SAMPLES)
async def test_frozen_packets_get_the_frozen_answers(release):
    async with Network() as network:
        transport = await network.add(A)
        for step in SAMPLES[release]:
            transport.written.clear()
            for packet in step['received']:
                transport.deliver(packet)
            await asyncio.sleep(1)
            assert [packet.decode() for packet in transport.written] == step['written']


async def test_large_request_is_written_in_the_permanent_format():
    async with Network() as network:
        a, _ = await network.add(A), await network.add(B)
        await a.call(B, text='x' * 14_000)
    name = a.written[0].split()[1]
    *pieces, question = (packet.split()[4] for packet in a.written[:12])
    assert a.written[:11] == [pack(it, b'%b %x b' % (name, n)) for n, it in enumerate(pieces)]
    assert re.fullmatch(rb'\[6,"\w+","test://a/",\{"text":"x{14000}"\}\]', b''.join(pieces))
    assert re.fullmatch(rb'\["missing","\w+","test://a/",\["%b",11\]\]' % name, question)

"""One node on a custom transport. It answers each line of JSON on its input with one line.

Its arguments are its URL, whose scheme selects the transport, and the port of the broker.
"""

import asyncio
import json
import sys
from pkgutil import resolve_name

import consensual
from consensual.raft import Node


class Journal:
    """A list of texts, which also knows whether it came from a snapshot."""

    def __init__(self):
        self.texts = []
        self.was_restored = False
        self.processors = {'add': self.texts.append}

    def reset(self):
        self.texts.clear()

    def snapshot(self):
        return [*self.texts]

    def restore(self, texts):
        self.texts[:] = texts
        self.was_restored = True


def make_transport(scheme, port):
    """Return a sender, and the function that creates its receiver."""
    if scheme == 'unix':
        example = resolve_name('examples.unix_sockets.unix_transport')
        return example.UnixSender(), example.UnixReceiver
    server = f'redis://127.0.0.1:{port}'
    name, *arguments = {
        'udp': ['examples.udp.udp_transport:UdpTransport'],
        'redis': ['examples.redis_broker.redis_transport:RedisTransport', server, 'test'],
        'zeromq': ['tests.system.transports.zeromq_transport:ZeroMqTransport'],
        'mqtt': ['tests.system.transports.mqtt_transport:MqttTransport', port, 'test'],
    }[scheme]
    transport = resolve_name(name)(*arguments)
    return transport, transport.receiver_for


async def perform(node, journal, request):
    match request:
        case ['add', text]:
            return await node.execute('add', text, timeout=60)
        case ['read']:
            await node.ensure_linearizable(timeout=60)
            return journal.texts
        case ['status']:
            return {
                'role': node.status.role,
                'was_restored': journal.was_restored,
                'version': consensual.__version__,
            }
        case [method, *arguments]:
            return await getattr(node, method)(*arguments)


async def main(url, port):
    sender, make_receiver = make_transport(url.partition(':')[0], int(port))
    journal = Journal()
    node = Node.from_url(url, sender=sender, state_machine=journal, heartbeat=0.2, snapshot_every=8)
    receiver = make_receiver(node)
    await receiver.start()
    async with node:
        while line := await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await perform(node, journal, json.loads(line))), flush=True)  # noqa: T201
    await receiver.stop()


if __name__ == '__main__':
    asyncio.run(main(*sys.argv[1:]))

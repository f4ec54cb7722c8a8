"""A transport over an MQTT broker. It needs the package aiomqtt."""

import aiomqtt

from consensual.raft import OneWayTransport


class MqttTransport(OneWayTransport):
    def __init__(self, port, cluster):
        self.port, self.cluster = port, cluster

    async def open(self, url):
        self.client = await aiomqtt.Client('127.0.0.1', self.port, keepalive=5).__aenter__()
        await self.client.subscribe(f'{self.cluster}/{url.authority}')

    async def write(self, url, data):
        await self.client.publish(f'{self.cluster}/{url.authority}', data)

    async def read(self):
        return (await anext(self.client.messages)).payload

    async def close(self):
        await self.client.__aexit__(None, None, None)

"""Sends the messages of a node through a Redis server, to redis_receiver.py."""

import json
from uuid import uuid4

from redis.asyncio import Redis
from redis.exceptions import RedisError
from yarl import URL

from consensual import raft


class RedisSender(raft.Sender):
    urls = ()  # the node assigns the URLs of its peers

    def __init__(self, redis: Redis) -> None:
        self._redis = redis  # each call that waits needs a connection, so allow many

    async def send(self, *, kind: raft.MessageKind, message: object, url: URL) -> object:
        if url not in self.urls:
            raise raft.ReceiverUnavailable(f'{url} is not a known peer')
        replies = f'reply {uuid4()}'  # a list for this call alone, also after a restart
        request = json.dumps([replies, kind, message])
        try:
            if not await self._redis.publish(f'node {url.authority}', request):
                raise raft.ReceiverUnavailable(f'no receiver is running at {url}')
            _, reply = await self._redis.blpop([replies])  # waits until the node cancels the call
        except RedisError as error:
            raise raft.ReceiverUnavailable(f'the call to {url} failed: {error}') from error
        if reply == b'null':
            raise raft.ReceiverUnavailable(f'{url} refused the message')
        return json.loads(reply)

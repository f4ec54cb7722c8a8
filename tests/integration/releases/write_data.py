"""Writes the data of the release that is installed to a folder. `write` calls it; see there.

`states.json` gets the digest of each state.
"""

import asyncio
import json
import subprocess
import sys
from datetime import datetime
from enum import EnumType
from pathlib import Path
from shutil import copytree, rmtree
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin
from zlib import crc32

import msgspec
from msgspec import Struct
from msgspec.structs import fields, replace
from yarl import URL

from consensual import BlockingClient, Cluster, Store
from consensual.collections import Retry, Schedule
from consensual.http.client import protocol
from consensual.machines import KeyValueStore
from consensual.raft import Node, communication
from consensual.raft.core.log import Entry, Payload
from consensual.raft.core.messages import REQUEST_TYPES, MessageKind, Reply
from consensual.storage.backup import write_backup
from consensual.testing import TraceRecorder
from tests.integration.releases.serving import post, serving
from tests.integration.releases.shop import Colour, Item, Order
from tests.integration.releases.states import (
    digest_of_backup,
    digest_of_shop,
    digest_of_store,
    open_jobs,
    open_keyspaces,
    open_shop,
)

LONG = 900_000_000
"""Seconds for which a key lives, or a job waits. They may pass while the files are archived."""


def write_keys(url: str) -> None:
    """Use each command of the key-value store."""
    value = {'ü': [1, 2.5, None, True], 'text': 'a\x00\u2028'}
    post(f'{url}/put', {'key': 'ü "1"', 'value': value})
    post(f'{url}/put', {'key': 'short', 'value': 1, 'ttl': 0.001})
    post(f'{url}/put', {'key': 'long', 'value': 1, 'ttl': LONG})
    post(f'{url}/cas', {'key': 'cas', 'value': 1, 'expected': None})
    post(f'{url}/cas', {'key': 'cas', 'value': 2, 'expected': 3})
    post(f'{url}/delete', {'key': 'cas'})
    first, second = (post(f'{url}/v3/lease/grant', {'TTL': LONG})['ID'] for _ in range(2))
    post(f'{url}/v3/lease/keepalive', {'ID': first})
    post(f'{url}/v3/kv/put', {'key': 'YQ==', 'value': '/w==', 'lease': first})  # not UTF-8
    post(f'{url}/v3/kv/put', {'key': 'Yg==', 'value': 'Yg==', 'lease': second})
    post(f'{url}/v3/lease/revoke', {'ID': second})
    condition = {'key': 'YQ==', 'target': 'VERSION', 'version': 1, 'result': 'EQUAL'}
    operations = [
        {'requestPut': {'key': 'Yw==', 'value': 'Yw=='}},
        {'requestDeleteRange': {'key': 'bG9uZw=='}},
        {'requestRange': {'key': 'YQ=='}},
    ]
    post(f'{url}/v3/kv/txn', {'compare': [condition], 'success': operations})
    post(f'{url}/v3/kv/compaction', {'revision': 3})


def write_keyspace(url: str) -> None:
    """Set expiries alone and in a transaction, which a release may store in different ways."""
    with BlockingClient([url]) as client:
        items = client.keyspace('items/', Item)

        def deliver() -> None:
            items.set('ü', Item('plum'), ttl=LONG)
            items.set('kept', items.get('alone', Item('none')))
            items.delete('deleted')

        items.set('alone', Item('pear', Colour.BLUE), ttl=LONG)
        items.set('deleted', Item('fig'))
        client.transact(deliver)


async def write_embedded_keyspace(folder: Path) -> None:
    """Write keys with expiries to the snapshot of a `Cluster`, and others to its log."""
    async with open_keyspaces(folder, KeyValueStore()) as cluster:

        async def deliver(prefix: str) -> None:
            await items.set(f'{prefix}/together', Item('plum'), ttl=LONG)
            await items.set(f'{prefix}/permanent', Item('apple'))

        items = cluster.keyspace('items/', Item)
        for prefix in 'snapshot', 'log':
            await items.set(f'{prefix}/alone', Item('pear', Colour.BLUE), ttl=LONG)
            await cluster.transact(deliver, prefix)
            if prefix == 'snapshot':
                await cluster.node.take_snapshot()


async def write_jobs(cluster: Cluster[Store], name: str) -> None:
    """Leave a job in each lasting state, an expiring key, and a schedule, all under one name."""
    items, jobs = cluster.keyspace(f'{name}/', Item), cluster.queue(name, Item)

    async def store(item: Item) -> str:
        await items.set('expiring', item, ttl=LONG)
        await jobs.put_on_commit(Item('delayed', Colour.BLUE), delay=LONG, key='ü')
        return 'stored'

    async def handle(item: Item) -> str:
        if item.name == 'failed':
            raise ValueError('rotten')
        return await cluster.transact(store, item, finish_job=True)

    stop = asyncio.Event()
    numbers = [await jobs.put(Item(it), keep=1e8) for it in ('done', 'failed')]
    worker = asyncio.create_task(jobs.work(handle, retry=Retry(attempts=1), stop=stop))
    for number in numbers:
        await jobs.wait(number)
    stop.set()
    await worker
    await jobs.put(Item('ready'))
    await jobs.put(Item('urgent'), priority=-1)
    await jobs.configure(max_size=3)
    await jobs.pause()

    async def report(_due: datetime) -> None:
        has_run.set()

    cron, has_run = cluster.cron(), asyncio.Event()
    schedule = Schedule(name, '0 9 29 2 *', report, timezone='Europe/Berlin')
    owner = asyncio.create_task(cron.run(schedule, stop=has_run))
    while name not in await cron.schedules():  # noqa: ASYNC110 - schedules have no watch
        await asyncio.sleep(0.01)
    await cron.trigger(name)
    await owner


async def write_embedded_store(folder: Path) -> None:
    """Write jobs to the snapshot of a `Cluster`, and others to its log. Back up all of them."""
    async with open_jobs(folder / 'jobs') as cluster:
        await write_jobs(cluster, 'snapshot')
        await cluster.node.take_snapshot()
        await write_jobs(cluster, 'log')
    copy = copytree(folder / 'jobs', folder.with_name('jobs'))  # a backup may take a snapshot
    async with open_jobs(copy) as cluster:
        write_backup(folder / 'jobs.db', await cluster.node.operations.back_up())


def write_backup_of_server(url: str, path: Path) -> None:
    command = [sys.executable, '-m', 'consensual', 'backup', '--node', url, path]
    subprocess.run(command, check=True)


async def write_shop(folder: Path) -> None:
    """Use commands with all kinds of types, and a lock."""
    async with open_shop(folder) as cluster:
        apple, pear = Item('apple'), Item('pear', Colour.BLUE)
        await cluster.state.deliver([apple, pear], count=3)
        await cluster.state.sell(Order('ü', {'apple': 2}))
        async with cluster.lock('till'):
            await cluster.node.take_snapshot()
        await cluster.state.deliver([pear])
        await cluster.state.sell(Order('b', {'apple': 1, 'pear': 1}, note='a "note"'))


async def write_trace(path: Path) -> None:
    """Record a node that adds another one, and applies a command."""
    urls, nodes = [URL('memory://a'), URL('memory://b')], {}
    with TraceRecorder(path) as recorder:
        a, b = (
            Node.from_url(
                url,
                sender=communication.Sender(urls, nodes),
                processors={'do': str},
                recorder=recorder if url == urls[0] else None,
            )
            for url in urls
        )
        for node in a, b:
            communication.Receiver(node, nodes).start()
        async with b, a:
            assert await a.solo() is None
            assert await a.attach_nodes([urls[1]]) is None
            await a.execute('do', 'ü')


VALUES = {'offset': 0, 'data': b'data', 'data_checksum': crc32(b'data'), 'version': 1}
"""Values of fields that a receiver checks."""


def make_example(type_: Any, name: str = 'text') -> Any:
    """Return a value of a type. In a list, there is one item of each possible type."""
    if name in VALUES:
        return VALUES[name]
    origin, parts = get_origin(type_), get_args(type_)
    if isinstance(type_, type) and issubclass(type_, Struct):
        return type_(*(make_example(field.type, field.name) for field in fields(type_)))
    if isinstance(type_, EnumType):
        return max(type_)
    if origin in (Annotated, Union, UnionType):
        return make_example(parts[0])
    if origin in (list, tuple):
        return origin(make_example(it) for it in get_args(parts[0]) or parts[:1])
    if origin is dict:
        return {make_example(parts[0], name): make_example(parts[1])}
    return {int: 900, float: 2.5, bool: True, str: name}[type_]


def write_messages(path: Path) -> None:
    """Write a message of each kind as hexadecimal text. The first one has an entry of each kind."""
    entries = [Entry(900, 2.5, make_example(type_)) for type_ in get_args(Payload)]
    requests = {int(kind): make_example(type_) for kind, type_ in REQUEST_TYPES.items()}
    first = int(MessageKind.APPEND_ENTRIES)
    requests[first] = replace(requests[first], entries=entries)
    replies = [make_example(type_) for type_ in get_args(Reply)]
    client_requests = [make_example(type_) for type_ in get_args(protocol.Request)]
    encode = msgspec.msgpack.Encoder().encode
    found = {
        'requests': {kind: encode(request).hex() for kind, request in requests.items()},
        'replies': [encode(reply).hex() for reply in replies],
        'of clients': encode(client_requests).hex(),
        'to clients': encode(make_example(protocol.Answers)).hex(),
    }
    path.write_text(json.dumps(found, indent=2))


async def main(folder: Path) -> None:
    with serving(folder / 'serve') as url:  # without a snapshot, so that the log is applied again
        write_keys(url)
        write_keyspace(url)
        write_backup_of_server(url, folder / 'backup.db')
    await write_shop(folder / 'shop')
    await write_embedded_keyspace(folder / 'keyspaces')
    await write_embedded_store(folder)
    await write_trace(folder / 'node.trace')
    write_messages(folder / 'messages.json')
    copy = copytree(folder, folder.with_name('copy'))  # because reading can change the files
    states = {
        'url': url,
        'serve': await digest_of_store(copy / 'serve' / 'node.db', URL(url)),
        'backup': await digest_of_backup(copy / 'backup.db'),
        'shop': await digest_of_shop(copy / 'shop'),
    }
    rmtree(copy)
    (folder / 'states.json').write_text(json.dumps(states, indent=2))


if __name__ == '__main__':
    asyncio.run(main(Path(sys.argv[1])))

"""Writes data with the code of release 0 to a folder. `write` calls it; see there.

`answers.json` gets what its queries returned. Its states have no digests.
"""

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

from yarl import URL

from consensual.machines import Lock
from consensual.raft import Node, communication
from consensual.storage import SQLiteStorage
from tests.integration.releases.serving import post, serving

LONG = 1_000_000
"""Seconds for which a key or a lock lives. No test lasts as long."""


def write_keys(url: str) -> Any:
    """Use each command of the key-value store. Return all keys."""
    post(f'{url}/put', {'key': 'ü "1"', 'value': {'ü': [1, 2.5, None, True], 'text': 'a\x00'}})
    post(f'{url}/put', {'key': 'short', 'value': 1, 'ttl': 0.001})
    post(f'{url}/put', {'key': 'long', 'value': 1, 'ttl': LONG})
    post(f'{url}/cas', {'key': 'cas', 'value': 1, 'expected': None})
    post(f'{url}/cas', {'key': 'cas', 'value': 2, 'expected': 3})
    post(f'{url}/snapshot')
    post(f'{url}/delete', {'key': 'cas'})
    post(f'{url}/put', {'key': 'last', 'value': 'after the snapshot'})
    return post(f'{url}/range', {'prefix': ''})['result']['items']


async def write_locks(file: Path) -> Any:
    """Use each command of a lock. Return who holds the locks."""
    url = URL('memory://locks')
    sender, storage = communication.Sender([url], {}), SQLiteStorage(file)
    async with Node.from_url(url, sender=sender, storage=storage, state_machine=Lock()) as node:
        assert await node.solo() is None
        for name in 'held', 'released':
            lock = {'name': name, 'owner': 'ü', 'ttl': LONG}
            token = (await node.execute('acquire', lock))['token']
            await node.execute('renew', {'name': name, 'token': token, 'ttl': LONG})
        await node.execute('release', {'name': 'released', 'token': token})
        return [await node.query('holder', {'name': name}) for name in ('held', 'released')]


async def main(folder: Path) -> None:
    with serving(folder / 'serve') as url:
        keys = write_keys(url)
    locks = await write_locks(folder / 'locks.db')
    answers = {'url': url, 'keys': keys, 'locks': locks}
    (folder / 'answers.json').write_text(json.dumps(answers, indent=2))


if __name__ == '__main__':
    asyncio.run(main(Path(sys.argv[1])))

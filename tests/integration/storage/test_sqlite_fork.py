"""A forked child process cannot use the storage of its parent, and does not damage it."""

import sys
from pathlib import Path

import pytest

from tests.support.sqlite.programs import program
from tests.support.sqlite.sqlite_files import commands_in

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(sys.platform == 'win32', reason='there is no fork'),
]

DATABASE = """
import gc, signal, warnings
warnings.simplefilter("ignore")  # later versions of Python warn of fork()
from consensual.storage.sqlite.writer import Database

database = Database(Path(sys.argv[1]))
database.load()
for number in range(1, 6):
    database.write(append(number))
child = os.fork()
if child == 0:
    signal.alarm(50)  # ends the child even if the test fails
    try:
        database.write(append(6))
    except Exception as error:
        print(f'{type(error).__name__}: {error}', flush=True)
    database.close()
    del database
    gc.collect()
    sys.exit()
os.waitpid(child, 0)
for number in range(6, 26):
    database.write(append(number))
os.kill(os.getpid(), signal.SIGKILL)
"""

STORAGE = """
import gc, signal, warnings
warnings.simplefilter("ignore")  # later versions of Python warn of fork()

async def write(storage, *numbers):
    if 1 in numbers:  # the first call
        await storage.load()
    for number in numbers:
        await storage.write(append(number))

async def use_in_child(storage):
    large = bytes(500_000)  # `stage` does nothing with small data
    for use in (storage.load, lambda: storage.write(append(6)), lambda: storage.stage(large)):
        try:
            await use()
        except Exception as error:
            print(f'{type(error).__name__}: {error}', flush=True)
    await close(storage)

storage = SQLiteStorage(sys.argv[1])
asyncio.run(write(storage, *range(1, 6)))
child = os.fork()
if child == 0:
    signal.alarm(50)  # ends the child even if the test fails
    asyncio.run(use_in_child(storage))
    del storage
    gc.collect()
    sys.exit()
os.waitpid(child, 0)
asyncio.run(write(storage, *range(6, 26)))
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.parametrize(('text', 'uses'), [(DATABASE, 1), (STORAGE, 3)])
async def test_forked_child_loses_no_write_of_its_parent(
    tmp_path: Path, text: str, uses: int
) -> None:
    """Each use in the child is refused, and the parent goes on writing.

    The child has a copy of the SQLite connection, which it must not close.

    Otherwise SQLite would delete the write-ahead log, which the parent still uses.
    """
    path = tmp_path / 'node.db'
    with program(text, path) as parent:
        output, errors = parent.communicate(timeout=60)
    assert errors == ''
    refusals = output.splitlines()
    assert len(refusals) == uses
    for refusal in refusals:
        assert refusal.startswith(f'StorageFailed: {path} was opened by process ')
        assert 'open the storage after fork(), not before' in refusal
    assert await commands_in(path) == 25


NODE = """
import signal, warnings
warnings.simplefilter("ignore")  # later versions of Python warn of fork()
from yarl import URL
from consensual.raft import Node, communication

url = URL('http://127.0.0.1:1')

async def begin():
    node = Node.from_url(
        url, sender=communication.Sender([url], {}), processors={'act': str},
        storage=SQLiteStorage(sys.argv[1]),
    )
    await node.solo()
    return node

node = asyncio.run(begin())
child = os.fork()
if child == 0:
    signal.alarm(50)  # ends the child even if the test fails
    try:
        asyncio.run(node.execute('act', 1))
    except Exception as error:
        print(type(error).__name__)
    sys.exit()
os.waitpid(child, 0)
sys.exit()
"""


@pytest.mark.more
async def test_node_is_refused_in_a_forked_child(tmp_path: Path) -> None:
    """The child has another event loop, and none of the tasks of the node."""
    with program(NODE, tmp_path / 'node.db') as parent:
        output, _ = parent.communicate(timeout=60)
    assert output == 'WrongLoop\n'

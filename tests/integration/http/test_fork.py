"""A forked process gives up the sockets of its parent, without shutting connections down."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(not hasattr(os, 'fork'), reason='this system has no fork()')


def output_of(program: str) -> str:
    """Run a Python program, which must succeed. Later versions of Python warn of `fork()`."""
    command = [sys.executable, '-W', 'ignore', '-c', program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stderr) == (0, '')
    return done.stdout


PROGRAM = """
import os, resource, signal, socket
from consensual._host.fork import close_in_children

def fork():
    reader, writer = os.pipe()
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (writer + 1, limits[1]))  # all are in use
    child = os.fork()
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    if not child:
        signal.alarm(30)  # ends the child even if the test fails
        print([item.fileno() in map(int, os.listdir('/dev/fd')) for item in sockets], flush=True)
        for item in sockets:
            item.close()
        os.write(writer, b'.')
        signal.pause()
    os.read(reader, 1)
    return child

listener = socket.create_server(('127.0.0.1', 0))
address = listener.getsockname()
client = socket.create_connection(address)
accepted, _ = listener.accept()
closed = socket.create_server(('127.0.0.1', 0))
sockets = [listener, accepted]
for item in (*sockets, closed):
    close_in_children(item)
closed.close()

children = [fork()]
accepted.sendall(b'open')  # the child has not shut it down
print(client.recv(9))
children.append(fork())
accepted.close()
listener.close()
client.settimeout(10)
print(client.recv(9))
socket.create_server(address, reuse_port=False).close()
for child in children:
    os.kill(child, signal.SIGKILL)
"""


def test_forked_process_closes_its_copies_of_sockets_and_leaves_those_of_its_parent_open() -> None:
    """The numbers of the copies stay in use, so that no new file of the child gets them."""
    assert sorted(output_of(PROGRAM).splitlines()) == [*['[True, True]'] * 2, "b''", "b'open'"]


CLIENT_PROGRAM = """
import asyncio, multiprocessing
from consensual.http import Client

def close():
    asyncio.run(client.__aexit__())

async def main():
    async with client:
        child = multiprocessing.get_context('fork').Process(target=close, daemon=True)
        child.start()
        child.join(20)
        print(child.exitcode)

client = Client(['http://127.0.0.1:1'])
asyncio.run(main())
"""


@pytest.mark.more
def test_client_can_be_closed_in_a_forked_process() -> None:
    """It would wait for ever for tasks that only its parent runs."""
    assert output_of(CLIENT_PROGRAM) == '0\n'


BLOCKING_PROGRAM = """
import os, signal, sys
from consensual.http.client.blocking import BlockingClient
from consensual.http.client import ClientClosed

with BlockingClient(['http://127.0.0.1:1']) as client:
    if child := os.fork():
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    signal.alarm(30)
    try:
        client.execute('add', 1, timeout=60)
    except ClientClosed as error:
        print(error)
"""


@pytest.mark.more
def test_blocking_client_raises_in_a_forked_process() -> None:
    """`fork` does not copy the thread of the client, so a call would wait for ever."""
    assert 'create a new one in this process' in output_of(BLOCKING_PROGRAM)

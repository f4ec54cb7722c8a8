"""Clusters of processes on custom transports lose no write, and serve no stale read.

To include ZeroMQ and MQTT, install pyzmq, aiomqtt and mosquitto.
"""

import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from tempfile import TemporaryDirectory
from threading import Timer

import pytest

from consensual.testing.free_ports import free_url
from tests.support.brokers import Broker
from tests.support.history import package_of, previous_release
from tests.support.pages import ROOT

BROKERS = {'redis': 'redis-server', 'mqtt': 'mosquitto'}
PACKAGES = {'zeromq': 'zmq', 'mqtt': 'aiomqtt'}


class Member:
    """A process of `member.py`, with the library in the folder `code`. The stack ends it."""

    def __init__(self, stack, url, port=0, code=ROOT):
        self.url = url
        path = os.pathsep.join([str(code), str(ROOT), os.environ.get('PYTHONPATH', str(ROOT))])
        self.process = subprocess.Popen(
            [sys.executable, '-P', '-m', 'tests.system.transports.member', url, str(port)],
            env=os.environ | {'PYTHONPATH': path},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        stack.enter_context(self.process)
        stack.callback(self.process.kill)
        watchdog = Timer(300, self.process.kill)
        watchdog.start()
        stack.callback(watchdog.cancel)

    def call(self, *request):
        print(json.dumps(request), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def is_leader(self):
        return self.call('status')['role'] == 'leader'


def form(first, *others):
    for member in others:
        member.call('status')  # waits until it listens
    assert first.call('solo') is None
    assert first.call('attach_nodes', [member.url for member in others]) is None


def find_leader(members):
    for _ in range(600):
        for member in members:
            if member.is_leader():
                return member
        time.sleep(0.1)
    pytest.fail('no leader was elected')


def write_and_read(members, expected):
    """Write on each member. After each write, all members must read all writes so far."""
    for writer in members:
        expected.append(f'text {len(expected)}')
        writer.call('add', expected[-1])
        assert [reader.url for reader in members if reader.call('read') != expected] == []


@pytest.mark.parametrize(
    'scheme', ['udp', 'redis', *(pytest.param(it, marks=pytest.mark.long) for it in PACKAGES)]
)
def test_five_processes_survive_the_loss_of_their_leader_and_their_broker(scheme, tmp_path):
    if scheme in PACKAGES:
        pytest.importorskip(PACKAGES[scheme])
    with ExitStack() as stack:
        broker = None
        if scheme in BROKERS:
            broker = stack.enter_context(Broker(BROKERS[scheme], tmp_path))
        urls = [f'{scheme}://127.0.0.1:{free_url().port}' for _ in range(5)]
        *members, newcomer = (Member(stack, url, broker.port if broker else 0) for url in urls)
        expected = []
        form(*members)
        for _ in range(5):
            write_and_read(members, expected)

        expected.append(''.join(f'{number:9} ' for number in range(100_000)))
        members[1].call('add', expected[-1])
        write_and_read(members, expected)

        for member in members:
            assert member.call('take_snapshot') is None
        assert not newcomer.call('status')['was_restored']
        assert members[0].call('attach_nodes', [newcomer.url]) is None
        members.append(newcomer)
        write_and_read(members, expected)
        assert newcomer.call('status')['was_restored']

        leader = find_leader(members)
        leader.process.kill()
        members.remove(leader)
        write_and_read(members, expected)

        if broker:
            broker.stop()
            broker.start()
            write_and_read(members, expected)


@pytest.mark.skipif(sys.platform == 'win32', reason='needs Unix sockets')
def test_hand_written_transport_connects_this_release_with_the_previous_one():
    with TemporaryDirectory() as folder, ExitStack() as stack:
        members = [
            Member(stack, f'unix://n{number}{folder}/{number}', code=code)
            for number, code in enumerate([package_of(previous_release()), ROOT] * 2)
        ]
        old, new = members[:2]
        assert old.call('status')['version'] != new.call('status')['version']
        form(*members)
        expected = []
        for leader in old, new, old:
            assert leader.call('transfer_leadership', leader.url) is None
            assert leader.is_leader()
            write_and_read(members, expected)

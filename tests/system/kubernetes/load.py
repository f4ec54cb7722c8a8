"""Steady changes of ConfigMaps, and the watches that must report them. Each runs in a thread."""

import json
import subprocess
from collections.abc import Sequence
from contextlib import closing, suppress
from http.client import HTTPException
from itertools import count
from random import Random
from threading import Event as Signal
from time import monotonic
from typing import Any

from tests.system.kubernetes.control_plane import ControlPlane
from tests.system.kubernetes.judge import Event

CONFIG_MAPS = '/api/v1/namespaces/default/configmaps'
SELECTOR = 'labelSelector=load'

WRITERS, NAMES = 4, 10
"""Number of threads that write, and the number of ConfigMaps of each."""

PAUSE = 0.2
"""Seconds from one change of a thread to its next one. A node keeps its log in memory, and compacts
it every 10,000 commands. So a run must have several times as many until memory levels off."""


class Writer:
    """Creates, changes and deletes ConfigMaps.

    acknowledged, unknown: the changes whose requests have succeeded, and failed.
    longest: the longest time that a request has taken, in seconds.
    """

    def __init__(self, plane: ControlPlane) -> None:
        self.acknowledged: list[str] = []
        self.unknown: list[str] = []
        self.longest = 0.0
        self._plane = plane

    def run(self, thread: int, stop: Signal) -> None:
        """Make changes, one at a time, until the signal is set."""
        random, start = Random(thread), monotonic()
        known: dict[str, Any] = {}  # the ConfigMaps after their latest change
        for number in count():
            if stop.wait(start + PAUSE - monotonic()):
                return
            start, change = monotonic(), f'{thread}.{number}'
            name = f'load-{thread}-{random.randrange(NAMES)}'
            path = f'{CONFIG_MAPS}/{name}'
            status, present = (
                (200, known.pop(name)) if name in known else self._plane.ask('GET', path)
            )
            data = {'change': change, 'padding': 'x' * random.randrange(2000)}
            if status == 404:
                body = {'metadata': {'name': name, 'labels': {'load': ''}}, 'data': data}
                status, answer = self._plane.ask('POST', CONFIG_MAPS, body)
            elif status != 200:
                continue
            elif random.random() < 0.1:
                change = _deletion_of(present)
                body = {'preconditions': {'uid': present['metadata']['uid']}}
                status, answer = self._plane.ask('DELETE', path, body)
            else:
                status, answer = self._plane.ask('PATCH', path, {'data': data})
            self.longest = max(self.longest, monotonic() - start)
            (self.acknowledged if status in (200, 201) else self.unknown).append(change)
            if status in (200, 201) and answer['kind'] == 'ConfigMap':
                known[name] = answer


def _deletion_of(config_map: dict[str, Any]) -> str:
    return f'deletion of {config_map["metadata"]["uid"]}'


class Watcher:
    """Watches the ConfigMaps at the API server, as a controller does.

    errors: those that the API server has reported. After one, a controller must list all again.
    """

    def __init__(self, plane: ControlPlane) -> None:
        self.events: list[Event] = []
        self.errors: list[str] = []
        self._plane = plane
        self._version = plane.ask('GET', CONFIG_MAPS)[1]['metadata']['resourceVersion']

    def run(self, stop: Signal) -> None:
        """Watch until the signal is set. Each request lasts 20 s, and the next one continues it."""
        while not stop.wait(PAUSE) and not self.errors:
            options = f'watch=1&timeoutSeconds=20&{SELECTOR}&resourceVersion={self._version}'
            with suppress(OSError, HTTPException), closing(self._plane.connect()) as connection:
                self._plane.send(connection, 'GET', f'{CONFIG_MAPS}?{options}')
                with connection.getresponse() as response:
                    for line in response if response.status == 200 else ():
                        self._record(json.loads(line))

    def _record(self, event: dict[str, Any]) -> None:
        item = event['object']
        if event['type'] == 'ERROR':
            self.errors.append(item['message'])
            return
        self._version = item['metadata']['resourceVersion']
        change = _deletion_of(item) if event['type'] == 'DELETED' else item['data']['change']
        self.events.append(Event(int(self._version), change))


class StoreWatcher:
    """Watches all keys at the store with etcdctl, whose client library the API server has, too.

    changes: the revision and the key of each event.
    """

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.changes: list[tuple[int, str]] = []
        options = f'--endpoints={",".join(endpoints)}', '--write-out=json'
        self.process = subprocess.Popen(
            ['etcdctl', *options, 'watch', '--prefix', ''],  # noqa: S607 - it is in PATH
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )

    def run(self) -> None:
        """Read until the process ends."""
        with self.process:
            for line in self.process.stdout or ():
                with suppress(ValueError):  # the last line, if the process was killed in it
                    for event in json.loads(line)['Events'] or ():
                        self.changes.append((event['kv']['mod_revision'], event['kv']['key']))

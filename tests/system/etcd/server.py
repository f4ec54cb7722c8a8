"""A server of etcd's JSON API, and its answers without what differs between equal servers."""

import base64
import binascii
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any

from tests.support.etcd.connection import Answer, Connection
from tests.support.etcd.grpc_connection import GrpcConnection
from tests.system.etcd.examples import EVERYTHING
from tests.system.etcd.sequences import LEASES, Body, Expiry, Outage, Pages, Request, Step, Watch

# Put after each sequence: when its event has arrived, all events of the sequence have. It is
# deleted before the next sequence, which increases the revision. So a sequence may compact the
# revision at its start, whatever was compacted before.
LAST = b'\xff\xff'

# The last deletion is revision 1 of the next sequence, so a watch can see it. The first deletion
# and the put make that event the same, whichever keys the previous sequence left behind.
CLEAN_UP = [
    Request('kv/deleterange', EVERYTHING),
    Request('kv/put', {'key': LAST}),
    Request('kv/deleterange', EVERYTHING),
]

Answers = tuple[list[Any], list[Any]]
"""The answer to each step of a sequence, and the events of all keys."""

DELAY = 60
"""Seconds that a sequence may take: by so many, the remaining times of leases may differ."""

PAGE_LIMIT = 20
"""More pages than a sequence has keys."""

IDS = {'cluster_id', 'member_id', 'raft_term'}

REVISIONS = {
    'rev',
    'revision',
    'create_revision',
    'mod_revision',
    'min_mod_revision',
    'max_mod_revision',
    'min_create_revision',
    'max_create_revision',
    'start_revision',
    'compact_revision',
}


class Server:
    """A server that runs one sequence after another, each from an empty store.

    :param url: the URL of the server, without /v3; or `grpc://HOST:PORT`
    :param timeout: seconds to wait for each answer
    :param without_majority: its block runs while the server has no majority; for `Outage`
    """

    def __init__(
        self,
        url: str,
        timeout: float = 5,
        without_majority: Callable[[], AbstractContextManager[None]] | None = None,
    ) -> None:
        self._without_majority = without_majority
        self._url = url
        self._timeout = timeout
        self._connection = connect(url, timeout)
        self._watch = connect(url, timeout)
        self._leases = {str(lease) for lease in LEASES}
        self._base = 1
        self._is_watching = False
        self._events: list[Body] = []
        last = _revision(self._ask(Request('kv/put', {'key': LAST})))
        # a negative revision is a compacted one only if the server has compacted any
        self._ask(Request('kv/compaction', {'revision': last}))
        self._base = _revision(self._ask_all(CLEAN_UP)[-1])
        self._watch.send([('watch', to_json({'create_request': {**EVERYTHING, 'prev_kv': True}}))])
        self._watched_revision = self._base
        self._is_watching = self._watch.read_head() == 200 and bool(self._watch.read_message())

    def close(self) -> None:
        """Close the connections."""
        self._watch.close()
        self._connection.close()

    def run(self, steps: Sequence[Step]) -> Answers:
        """Take these steps; return the answer to each, and the events of all keys."""
        # consensual closes a connection after 30 s without a request, and other tests may have run.
        if isinstance(self._connection, Connection):
            self._connection.close()
            self._connection = connect(self._url, self._timeout)
        base = self._base
        before = [Request('lease/revoke', {'ID': lease}) for lease in self._leases]
        after = [Request('kv/put', {'key': LAST}), *CLEAN_UP]
        self._leases.clear()
        requests = [step for step in steps if isinstance(step, Request)]
        if len(requests) == len(steps):
            # all at once: on a busy machine, most of the time is spent on waiting for answers
            answers = self._ask_all([*before, *requests, *after])[len(before) :]
        else:
            self._ask_all(before)
            answers = [self._take(step) for step in steps] + self._ask_all(after)
        answers, (put, *_, deleted) = answers[: len(steps)], answers[len(steps) :]
        self._leases = {
            answer['ID']
            for step, (status, answer) in zip(steps, answers, strict=True)
            if isinstance(step, Request) and step.path == 'lease/grant' and status == 200
        }
        self._base = _revision(deleted)
        events = self._read_events(base, _revision(put))
        return [from_json(answer, base) for answer in answers], from_json(events, base)

    def _ask_all(self, requests: Sequence[Request]) -> list[Answer]:
        """Send requests; return their answers. A compaction waits for the events before it.

        etcd looks up the `prev_kv` of an event when it sends that, and omits a compacted one.
        """
        answers: list[Answer] = []
        for position, request in enumerate(requests):
            if request.path == 'kv/compaction' and self._is_watching:
                read = Request('kv/range', {'key': LAST})
                *earlier, latest = self._ask_at_once([*requests[len(answers) : position], read])
                answers += earlier
                self._receive_events(_revision(latest))
        return answers + self._ask_at_once(requests[len(answers) :])

    def _ask_at_once(self, requests: Sequence[Request]) -> list[Answer]:
        self._connection.send([(path, to_json(body, self._base)) for path, body in requests])
        return [self._connection.receive() for _ in requests]

    def _ask(self, request: Request) -> Answer:
        return self._ask_all([request])[0]

    def _take(self, step: Step) -> Answer:
        match step:
            case Expiry(lease):
                return self._wait_for_expiry(lease)
            case Watch(requests, messages):
                return self._watch_once(requests, messages)
            case Pages(first, between):
                return 200, self._read_pages(first, between)
            case Outage(requests):
                assert self._without_majority is not None
                with self._without_majority():
                    return 200, self._ask_all(requests)
        return self._ask(step)

    def _read_pages(self, first: Mapping[str, Any], between: Sequence[Request]) -> list[Answer]:
        """Return the answers for the pages, and for the requests between them."""
        answers: list[Answer] = []
        body, others = {**EVERYTHING, **first}, iter(between)
        for _ in range(PAGE_LIMIT):
            answers.append(answer := self._ask(Request('kv/range', body)))
            if answer[0] != 200 or not answer[1].get('more'):
                break
            if isinstance(revision := body.get('revision', 0), int) and revision <= 0:
                body['revision'] = str(_revision(answer))  # a text is sent as it is
            body['key'] = base64.b64decode(answer[1]['kvs'][-1]['key']) + b'\0'
            if (request := next(others, None)) is not None:
                answers.append(self._ask(request))
        return answers

    def _wait_for_expiry(self, lease: int) -> Answer:
        deadline = time.monotonic() + 4 * self._timeout
        while time.monotonic() < deadline:
            answer = self._ask(Request('lease/timetolive', {'ID': lease}))
            if answer[1].get('TTL') == '-1':
                return answer
            time.sleep(0.05)
        return 0, 'the lease has not expired'

    def _watch_once(self, requests: Sequence[Mapping[str, Any]], messages: int) -> Answer:
        """Return the status of a new watch and its first messages."""
        connection = connect(self._url, self._timeout)
        try:
            connection.send([('watch', *(to_json(request, self._base) for request in requests))])
            status = connection.read_head()
            return status, [connection.read_message() for _ in range(messages)]
        finally:
            connection.close()

    def _read_events(self, first: int, last: int) -> list[Body]:
        """Return the events after the first revision, up to the last one."""
        self._receive_events(last)
        if not self._is_watching:
            return [{'error': 'the watch of all keys has ended, or has never begun'}]
        events, self._events = self._events, []
        return [event for event in events if first < _modified(event) <= last]

    def _receive_events(self, revision: int) -> None:
        """Wait until the watch of all keys has reached a revision, or has ended."""
        while self._is_watching and self._watched_revision < revision:
            message = self._watch.read_message()
            self._is_watching = isinstance(message, dict) and 'result' in message
            if self._is_watching and (events := message['result'].get('events')):
                self._events += events
                self._watched_revision = _modified(events[-1])


def connect(url: str, timeout: float) -> Connection | GrpcConnection:
    """Return a connection for the protocol in a URL."""
    return (GrpcConnection if url.startswith('grpc:') else Connection)(url, timeout)


def _modified(event: Body) -> int:
    return int(event['kv']['mod_revision'])


def _revision(answer: Answer) -> int:
    """Return the revision of an answer that the comparison itself needs."""
    status, body = answer
    if status != 200:
        raise ConnectionError(f'expected an answer with a revision, got {status}: {body}')
    return int(body['header']['revision'])


def to_json(value: Any, base: int = 1, name: str = '') -> Any:
    """Return a value of a request as it is sent; `base` is the revision that is sent for 1."""
    match value:
        case bytes():
            return base64.b64encode(value).decode()
        case Mapping():
            return {key: to_json(item, base, key) for key, item in value.items()}
        case list() | tuple():
            return [to_json(item, base, name) for item in value]
        case int() if name in REVISIONS and value > 0:
            return str(base + value - 1)
    return value


def from_json(value: Any, base: int, name: str = '') -> Any:
    """Return a value of an answer so that those of equal servers are equal."""
    match value:
        case dict():
            answer = {key: from_json(item, base, key) for key, item in value.items()}
            if value.keys() >= IDS:
                answer = {'ids': 'any', **{key: answer[key] for key in answer.keys() - IDS}}
            granted, left = value.get('grantedTTL'), value.get('TTL')
            if granted and left and 0 <= int(granted) - int(left) <= DELAY:
                answer['TTL'] = 'remaining'
            return answer
        case 404, dict() | str() as body if 'code' not in body:
            return 404, 'any'  # the path is unknown
        case 501, {'code': 12}:
            return 404, 'any'  # so consensual tells it
        case tuple():
            return tuple(from_json(item, base) for item in value)
        case list():
            items = [from_json(item, base, name) for item in value]
            return sorted(items, key=str) if name in {'keys', 'leases'} else items
        case str():
            return _from_text(value, base, name)
    return value


def _from_text(value: str, base: int, name: str) -> Any:
    match name:
        case 'ID' | 'lease' if value.isdecimal() and int(value) > 99:
            return 'generated'
        case 'error' | 'message' if not value.startswith(
            ('etcdserver: ', 'election: ', '"leader" ')
        ):
            return 'any'  # of Go's JSON decoder
        case 'key' | 'value' | 'keys':
            try:
                return base64.b64decode(value, validate=True)
            except binascii.Error:
                return value
        case _ if name in REVISIONS and value.isdecimal():
            return int(value) - base + 1
    return value

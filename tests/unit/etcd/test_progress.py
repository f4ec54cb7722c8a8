"""The revisions that a watch is told. A client continues from them after a failure."""

import asyncio
from typing import Any

import pytest

from consensual.raft import Node
from tests.support.etcd.requests import A, B
from tests.support.etcd.served import served_store

pytestmark = pytest.mark.asyncio

PROGRESS: dict[str, Any] = {'progress_request': {}}


async def next_message(stream: Any) -> tuple[str, str, str]:
    """Return the watch id, the revision, and the kind of the next message."""
    async with asyncio.timeout(60):
        message = await stream.read()
    (kind,) = message.keys() - {'header', 'watch_id', 'compact_revision'} or {'progress'}
    return message.get('watch_id', '0'), message['header'].get('revision'), kind


@pytest.fixture
def may_notice(monkeypatch: pytest.MonkeyPatch) -> asyncio.Event:
    """Watches of the key `a` do not notice changes until the event is set."""
    event, query = asyncio.Event(), Node.query

    async def notice_late(self: Node, name: str, parameters: Any = None, **options: Any) -> Any:
        result = await query(self, name, parameters, **options)
        if name == 'events' and parameters['seconds'] and parameters['low'] == 'a':
            await event.wait()
        return result

    monkeypatch.setattr(Node, 'query', notice_late)
    return event


async def test_progress_is_not_behind_the_events_of_another_watch(
    may_notice: asyncio.Event,
) -> None:
    """The client would set both watches back, and get the event of `b` again after a failure."""
    async with served_store() as port:
        stream = await port.client.open('watch', *({'create_request': {'key': k}} for k in (A, B)))
        assert [(await next_message(stream))[2] for _ in (A, B)] == ['created', 'created']
        for key in A, B:
            await port.client.ask('kv/put', {'key': key})
        assert await next_message(stream) == ('1', '3', 'events')
        await stream.write(PROGRESS)
        await stream.write({'create_request': {'key': 'Yw=='}})  # it is handled after that
        assert await next_message(stream) == ('2', '3', 'created')
        may_notice.set()
        assert await next_message(stream) == ('0', '3', 'events')
        assert await next_message(stream) == ('-1', '3', 'progress')


async def test_progress_does_not_skip_changes_that_were_compacted(
    may_notice: asyncio.Event,
) -> None:
    async with served_store() as port:
        stream = await port.client.open('watch', {'create_request': {'key': A}})
        await stream.read()
        for key in A, B:
            await port.client.ask('kv/put', {'key': key})
        await port.client.ask('kv/compaction', {'revision': 3})
        await stream.write(PROGRESS)
        assert await next_message(stream) == ('-1', '1', 'progress')
        may_notice.set()
        assert await next_message(stream) == ('0', None, 'canceled')


async def test_progress_waits_until_the_member_has_reached_the_beginning_of_a_watch() -> None:
    """The client comes from a member that is ahead. It must not go back."""
    async with served_store() as port:
        create = {'create_request': {'key': A, 'start_revision': 3}}
        stream = await port.client.open('watch', create, PROGRESS, create)
        assert [(await next_message(stream))[2] for _ in range(2)] == ['created', 'created']
        await port.client.ask('kv/put', {'key': B})
        assert await next_message(stream) == ('-1', '2', 'progress')


async def test_watch_without_changes_is_told_the_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr('consensual.etcd.watch.PROGRESS_INTERVAL', 0.01)
    async with served_store() as port:
        await port.client.ask('kv/put', {'key': B})
        create = {'key': A, 'start_revision': 1, 'progress_notify': True}
        stream = await port.client.open('watch', {'create_request': create})
        assert await next_message(stream) == ('0', '2', 'created')
        assert await next_message(stream) == ('0', '2', 'progress')


async def test_progress_is_not_ahead_of_the_events(may_notice: asyncio.Event) -> None:
    """After a failure, the client continues from there. It would miss the events in between."""
    async with served_store() as port:
        stream = await port.client.open('watch', {'create_request': {'key': A}})
        assert await next_message(stream) == ('0', '1', 'created')
        await port.client.ask('kv/put', {'key': A})
        await stream.write(PROGRESS)
        assert await next_message(stream) == ('-1', '1', 'progress')
        may_notice.set()
        assert await next_message(stream) == ('0', '2', 'events')


async def test_progress_of_many_watches_does_not_block_the_event_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each watch is searched for changes, which can take several milliseconds."""
    steps, query = [], Node.query

    async def record(self: Node, name: str, parameters: Any = None, **options: Any) -> Any:
        if name == 'events' and not parameters['seconds']:
            steps.append('search')
            asyncio.get_running_loop().call_soon(steps.append, 'other work')
        return await query(self, name, parameters, **options)

    async with served_store() as port:
        stream = await port.client.open('watch', *[{'create_request': {'key': A}}] * 5)
        for _ in range(5):
            await stream.read()
        monkeypatch.setattr(Node, 'query', record)
        await stream.write(PROGRESS)
        assert await next_message(stream) == ('-1', '1', 'progress')
    assert steps[-10:] == ['search', 'other work'] * 5

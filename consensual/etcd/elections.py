"""The locks and elections of etcd's API. Both are a queue of keys in the store.

A client that wants the lock `NAME` writes the key `NAME/LEASE`, with its lease. The oldest of these
keys holds the lock. Every other client waits until the key before its own is deleted, by its owner
or by the end of its lease. An election works the same way: the oldest key has the leader's value.
"Leader" here means the client that has won such an election, not the Raft leader.

etcd's client libraries use the same keys, so their locks and this module's exclude each other.
"""

from asyncio import CancelledError, Future, Task, create_task, get_running_loop, wait
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any

from consensual import raft
from consensual._host.timeouts import timeout as time_limit
from consensual.etcd import responses
from consensual.etcd.errors import UNKNOWN, EtcdError
from consensual.etcd.requests import characters, integer, message_reader
from consensual.etcd.streams import Send
from consensual.etcd.watch import find_changes
from consensual.machines.kv.history import Change
from consensual.machines.kv.machine import end_of
from consensual.machines.kv.store import parse_record
from consensual.machines.kv.transactions import (
    COMPACTED,
    Compare,
    Delete,
    Keys,
    Put,
    Range,
    Transaction,
)
from consensual.machines.kv.watches import POLL_TIME
from consensual.raft.errors import ConsensualError

DEFAULT_TTL = 60
"""Time to live, in seconds, of the lease that is granted if a request names none, as in etcd."""

_entry_message = message_reader(name=characters, lease=integer, value=characters)
_key_message = message_reader(key=characters)
_leader_message = message_reader(
    leader=message_reader(key=characters, rev=integer, lease=integer), value=characters
)


class Elections:
    """Handles the requests for locks and elections. See `api.Call` and `streams.Stream`.

    header: returns the header of a response for a revision.
    read, apply: run a read-only transaction, and a writing one. Both raise `EtcdError`.
    """

    def __init__(
        self,
        node: 'raft.Node',
        header: Callable[[int], dict[str, str]],
        read: Callable[[Transaction], Awaitable[Any]],
        apply: Callable[[Transaction], Awaitable[Any]],
    ) -> None:
        self._node = node
        self._header = header
        self._read = read
        self._apply = apply
        self._withdrawals: set[Task[None]] = set()
        self._waiting: set[Future[None]] = set()  # each is done when its request has ended

    async def drain(self, timeout: float) -> None:
        """Wait up to `timeout` seconds until waiting requests end, and their keys are deleted."""
        with suppress(TimeoutError):
            async with time_limit(timeout):
                while pending := self._waiting | self._withdrawals:
                    await wait(pending)

    def close(self) -> None:
        """Cancel the pending deletions of keys. These keys are deleted when their leases end."""
        for task in self._withdrawals:
            task.cancel()

    async def lock(self, value: Any) -> dict[str, Any]:
        """Wait for a lock; return its key."""
        message = _entry_message(value)
        entry, _, revision = await self._win(message.get('name', ''), message.get('lease', 0), '')
        return {'header': self._header(revision), 'key': responses.base64(entry.key)}

    async def unlock(self, value: Any) -> dict[str, Any]:
        """Release a lock by deleting the key that `lock` returned."""
        key = _key_message(value).get('key')
        if not key:
            raise EtcdError(UNKNOWN, 'etcdserver: key is not provided')
        result = await self._apply(Transaction(success=(Delete(key),)))
        return {'header': self._header(result['revision'])}

    async def campaign(self, value: Any) -> dict[str, Any]:
        """Wait until the client is the leader; return what identifies its leadership."""
        message = _entry_message(value)
        name = message.get('name', '')
        lease = message.get('lease', 0)
        entry, created, revision = await self._win(name, lease, message.get('value', ''))
        leader = {
            'name': responses.base64(name),
            'key': responses.base64(entry.key),
            'rev': str(created),
            'lease': str(entry.lease),
        }
        return {'header': self._header(revision), 'leader': responses.without_defaults(leader)}

    async def proclaim(self, value: Any) -> dict[str, Any]:
        """Change the value of a leader."""
        message = _leader_message(value)
        exists = _condition_of(message)
        put = Put(exists.key, message.get('value', ''), message['leader'].get('lease') or None)
        result = await self._change(Transaction((exists,), (put,)))
        if not result['succeeded']:
            raise EtcdError(UNKNOWN, 'election: not leader')
        return {'header': self._header(result['revision'])}

    async def resign(self, value: Any) -> dict[str, Any]:
        """End a leadership, unless it has ended already."""
        exists = _condition_of(_leader_message(value))
        result = await self._apply(Transaction((exists,), (Delete(exists.key),)))
        return {'header': self._header(result['revision'])}

    async def leader(self, value: Any) -> dict[str, Any]:
        """Return the key and the value of the leader."""
        records, revision = await self._find_first(_queue_of(_entry_message(value).get('name', '')))
        if not records:
            raise EtcdError(UNKNOWN, 'election: no leader')
        return self._leader_fields(*records.popitem(), revision)

    async def observe(self, requests: AsyncIterator[Any], send: Send) -> None:
        """Send the key and the value of the leader, now and after each change."""
        queue = _queue_of(_entry_message(await anext(requests, None)).get('name', ''))
        while True:
            records, revision = await self._find_first(queue)
            if not records:
                first = None
                while first is None:
                    changes, revision = await self._next_changes(queue, revision)
                    first = next((each for each in changes if each.after is not None), None)
                records = {first.key: first.after or ''}
                revision = first.revision
            key, text = records.popitem()
            await send(self._leader_fields(key, text, revision))
            await self._follow_leader(key, revision, send)

    async def _follow_leader(self, key: str, revision: int, send: Send) -> None:
        """Send the values of a key after a revision, until it is deleted."""
        while True:
            changes, revision = await self._next_changes(Keys(key), revision)
            for change in changes:
                if change.after is None:
                    return
                await send(self._leader_fields(key, change.after, change.revision))

    async def _next_changes(self, keys: Keys, since: int) -> tuple[list[Change], int]:
        """Wait up to `POLL_TIME` for changes; return them, and the revision to continue from."""
        found = await find_changes(self._node, keys, since, POLL_TIME)
        if isinstance(found, int):
            raise EtcdError(UNKNOWN, f'etcdserver: {COMPACTED}')
        if not found[0]:
            # A node that is cut off from the majority would never see a change. On such a node,
            # this call raises. Few changes are applied during the call, so the history still
            # reaches back to the revision found.
            await self._node.ensure_linearizable()
        return found

    def _leader_fields(self, key: str, text: str, revision: int) -> dict[str, Any]:
        return {'header': self._header(revision), 'kv': responses.key_value(key, text)}

    async def _find_first(self, queue: Keys) -> tuple[dict[str, str], int]:
        """Return the oldest key of a queue with its record, if there is one, and the revision."""
        first = Range(queue.key, queue.end, limit=1, sort_by='create_revision')
        result = await self._read(Transaction(success=(first,)))
        return result['responses'][0]['records'], result['revision']

    async def _change(self, transaction: Transaction) -> Any:
        """Apply a transaction. Errors get the code `UNKNOWN`, as in etcd's locks and elections."""
        try:
            return await self._apply(transaction)
        except EtcdError as error:
            raise EtcdError(UNKNOWN, str(error)) from error

    async def _win(self, name: str, lease: int, value: str) -> tuple[Put, int, int]:
        """Join a queue, and wait until the client is at the front.

        Returns the `Put` of the client's key, the key's create revision, and the current revision.
        """
        if not lease:
            grant = {'ttl': DEFAULT_TTL, 'id': responses.draw_lease_id()}
            lease = (await self._node.execute('grant', grant))['id']
        entry = Put(f'{name}/{lease:x}', value, lease)
        # If another request with this lease has written the key, the key keeps its position in the
        # queue. Write it anyway, so that `_withdraw` of that request does not delete it.
        steps = entry, Range(entry.key, has_values=False)
        entering = create_task(self._change(Transaction(success=steps)))
        ended = get_running_loop().create_future()
        self._waiting.add(ended)
        try:
            # On Python 3.14, `shield` would log an error that `_withdraw` handles.
            await wait([entering])
            (text,) = entering.result()['responses'][1]['records'].values()
            created = int(parse_record(text).create_revision)
            return entry, created, await self._wait_for_turn(_queue_of(name), entry.key, created)
        except (CancelledError, EtcdError, ConsensualError):
            task = create_task(self._withdraw(entry.key, entering))
            self._withdrawals.add(task)
            task.add_done_callback(self._withdrawals.discard)
            raise
        finally:
            self._waiting.remove(ended)
            ended.set_result(None)

    async def _wait_for_turn(self, queue: Keys, key: str, created: int) -> int:
        """Wait until a key is the oldest of its queue; return the revision that showed this.

        created: the revision in which the key was created.
        """
        exists = Compare(key, field='create_revision', operand=created)
        before = Range(
            queue.key,
            queue.end,
            limit=1,
            sort_by='create_revision',
            is_descending=True,
            max_create_revision=created - 1,
            has_values=False,
        )
        while True:
            result = await self._read(Transaction((exists,), (before,)))
            revision: int = result['revision']
            if not result['succeeded']:
                raise EtcdError(UNKNOWN, 'mutex: session is expired')
            records = result['responses'][0]['records']
            if not records:
                return revision
            await find_changes(self._node, Keys(next(iter(records))), revision, POLL_TIME)

    async def _withdraw(self, key: str, entering: Awaitable[Any]) -> None:
        """Delete the key of a request that has failed, or whose client has stopped waiting.

        Otherwise the client would get the lock later, and would not know it.

        The key stays if another request with the same lease has also written it, earlier or later.
        The client of the other request may already hold the lock by this key.
        """
        with suppress(EtcdError, ConsensualError):  # the key is deleted when its lease ends
            revision = (await entering)['revision']
            conditions = (
                Compare(key, field='create_revision', operand=revision),
                Compare(key, field='mod_revision', operand=revision),
            )
            await self._apply(Transaction(conditions, (Delete(key),)))


def _queue_of(name: str) -> Keys:
    """Return the range of all keys that begin with `NAME/`."""
    return Keys(f'{name}/', end_of(f'{name}/') or '\0')


def _condition_of(message: dict[str, Any]) -> Compare:
    """Return the condition that the leader in a request has not lost its key."""
    if 'leader' not in message:
        raise EtcdError(UNKNOWN, '"leader" field must be provided')
    leader = message['leader']
    if not leader.get('key'):
        raise EtcdError(UNKNOWN, 'etcdserver: key is not provided')
    return Compare(leader['key'], field='create_revision', operand=leader.get('rev', 0))

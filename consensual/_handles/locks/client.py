"""How a client holds locks; see `service` and `leases` for the base classes.

`ClientLocks` finds out which locks the cluster has. Before protocol version 3, `ClientLease` is for
nodes of a `Cluster`, and for nodes with the state machine `Lock`, because both have the same
commands. `KeyValueLease` is for nodes with a `KeyValueStore`.
"""

from asyncio import get_running_loop, sleep, timeout
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, Any
from uuid import uuid4

from consensual._handles.locks.leases import PREFIX, RELEASE_TIMEOUT, Lease, LockLease
from consensual._handles.locks.service import LockService, has_leases
from consensual.machines.kv.store import parse_record, to_latin
from consensual.machines.lock import TURN
from consensual.raft.calls.lease_holder import LeaseHolder
from consensual.raft.errors import (
    ClusterError,
    InvalidParameters,
    NotInUse,
    OutcomeUnknown,
    ProcessorFailed,
    UnknownAction,
    UnknownQuery,
)

if TYPE_CHECKING:
    from consensual.http.client.client import Client

POLL_INTERVAL = 0.2
"""Seconds between two queries of a client that waits for a lock, and cannot watch it."""

KEY_PREFIX = '@locks/'
"""Precedes the name of a lock in its key."""

QUEUE_PREFIX = '@waiting/'
"""Precedes the keys of clients that wait for a lock."""

QUEUE_KEY_TTL = 3600.0
"""Seconds after which a waiting client's key in the queue expires. The client then queues again."""


class ClientLocks(LockService):
    """The locks and jobs of a client."""

    def __init__(self, client: 'Client', seconds: float) -> None:
        holder = LeaseHolder(self._execute, lambda: uuid4().hex)
        super().__init__(client, holder, seconds, partial(ClientLease, client, seconds))
        self._client = client

    async def _execute(self, action: str, parameters: Any, *, timeout: float) -> Any:
        return await self._client.execute(action, parameters, timeout=timeout)

    async def _probe(self) -> str | None:
        # No command or unknown query goes to a state machine of a user.
        has_grants = partial(self._has_leases_after, parameters={'name': 'any'})
        if await has_grants(f'{PREFIX}grant'):
            return PREFIX
        return '' if await _has_lock(self._client) and await has_grants('grant') else None

    async def _has_leases_after(self, query: str, parameters: Any) -> bool:
        """Return whether the nodes have a query, and protocol version 3 is active."""
        try:
            await self._client.query(query, parameters)  # linearizable, so the status is current
        except UnknownQuery:
            return False
        return has_leases((await self._client.status()).in_use)

    async def _track_elsewhere(self, name: str, every: float, started_at: float | None) -> float:
        """Keep the schedule in a `KeyValueStore`: as a lease that lasts until the job is due."""
        client = self._client
        # 62 bits, as in `KeyValueLease`.
        lease = {'id': int.from_bytes(sha256(f'job {name}'.encode()).digest()[:8]) >> 2}
        if not await _has_key_value_store(client) or not await self._has_leases_after(
            'lease', lease
        ):
            return 0.0
        if started_at is None:  # the command that took the lock has set the time of the store
            return min(every, float((await client.query('lease', lease))['remaining'] or 0))
        remaining = started_at + every - get_running_loop().time()
        if remaining > 0 and 'error' in await client.execute('grant', lease | {'ttl': remaining}):
            await client.execute('revoke', lease)  # that of the last run has not expired yet
            await client.execute('grant', lease | {'ttl': remaining})
        return max(0.0, remaining)


class ClientLease(LockLease):
    """A client's lease of a lock in the state machine `Lock`."""

    poll_interval = POLL_INTERVAL

    def __init__(
        self, client: 'Client', timeout: float, name: str, ttl: float, *, prefix: str = PREFIX
    ) -> None:
        super().__init__(client.execute, timeout, name, ttl, prefix=prefix)
        self._client = client

    async def read(self) -> tuple[float, float] | None:
        """Return when this client can get the lock, and the present time, by the cluster's clock.

        Reads the connected node's replica of the lock. None tells the caller to try to acquire the
        lock now: it is free, or it could not be read.
        """
        # `queue_name` is this client's name in the queue, or '' if it does not use the queue.
        # The query has that name in its parameter 'owner'.
        request = {'name': self.name} | ({'owner': self.queue_name} if self.queue_name else {})
        try:
            lease = await self._client.query(f'{self.prefix}lease', request, consistency='local')
        except UnknownQuery:  # the node is of an earlier release: wait until the lease may end
            await sleep(self.remaining)
            return None
        except (ClusterError, OutcomeUnknown):  # the attempt to acquire waits for the cluster
            return None
        return None if lease is None else (lease['end'], lease['time'])

    async def find_protocol_version(self) -> str:
        """Return the protocol version that is active in the cluster, such as 'consensual 2'."""
        return (await self._client.status(timeout=self.timeout)).in_use

    async def alternative(self, error: UnknownAction) -> Lease:
        """Return a lease for the state machine that the cluster has. Probes only with queries."""
        if self.prefix:  # only the first attempt, which assumes a `Cluster`, has a prefix
            if await _has_key_value_store(self._client):
                return KeyValueLease(self._client, self.timeout, self.name, self.ttl)
            if await _has_lock(self._client):
                return ClientLease(self._client, self.timeout, self.name, self.ttl, prefix='')
        raise UnknownAction(
            f'this cluster has no locks: use nodes of a `Cluster`, or with the state machine '
            f'`KeyValueStore` or `Lock` ({error})'
        ) from error


class KeyValueLease(Lease):
    """A lease of a key in a `KeyValueStore`. The key exists while the lock is held.

    Each waiting client creates a key, its position in the queue; the oldest key is first. Clients
    follow the rules of `machines.lock` by themselves, because the store has no locks.
    """

    def __init__(self, client: 'Client', timeout: float, name: str, ttl: float) -> None:
        super().__init__(name, ttl, timeout)
        self._client = client
        self._key = to_latin(f'{KEY_PREFIX}{name}')
        # The id of the lease: 62 of the 128 bits of a UUID. The store's own ids start at 2 ** 62.
        self._id = self.owner.int >> 66
        queue = f'{QUEUE_PREFIX}{sha256(name.encode()).hexdigest()}'
        self._queue_key = f'{queue}/{self.owner.hex}'
        self._queue_range = {'key': f'{queue}/', 'end': f'{queue}0'}  # '0' follows '/' in ASCII
        # Empty until it is this client's turn. Then it has the keys that the client deletes when
        # it takes the lock: its own, and all earlier ones.
        self._keys_to_delete: list[str] = []
        self._can_watch = True  # False before protocol version 3: then the client polls

    async def acquire(self) -> bool:
        """See `Lease`. The token is the revision in which the key was created."""
        grant = {'id': self._id, 'ttl': self.ttl}
        # The store reports an expected failure by the key 'error' in its result.
        if 'error' in await self._client.execute('grant', grant, timeout=self.timeout):
            # The lease exists since an earlier attempt. It has to last for `ttl` from now on.
            await self._client.execute('keep_alive', {'id': self._id}, timeout=self.timeout)
        value = f'"{self.owner}"'  # a transaction stores raw text; with quotes, it is valid JSON
        put = {'op': 'put', 'key': self._key, 'value': value, 'lease': self._id}
        to_delete = self._keys_to_delete  # set by `wait_until_free`
        self._keys_to_delete = []  # a turn is good for one attempt
        conditions = [_is_absent({'key': self._key})]
        if not to_delete:  # it is not this client's turn, so the queue must be empty, too
            conditions.append(_is_absent(self._queue_range))
        create = {
            'compare': conditions,
            'success': [put, *({'op': 'delete', 'key': key} for key in to_delete)],
            'failure': [{'op': 'range', 'key': self._key}],
        }
        response = await self._client.execute('transaction', create, timeout=self.timeout)
        if 'error' in response:  # the lease has ended already
            return False
        if response['succeeded']:
            self.token = response['revision']
            return True
        if (text := response['responses'][0]['records'].get(self._key)) is not None:
            record = parse_record(text)
            if record.lease == str(self._id):  # an earlier attempt got the lock
                self.token = int(record.create_revision)
                return True
        entry = {'key': self._queue_key, 'value': None, 'ttl': QUEUE_KEY_TTL}
        await self._client.execute('put', entry, timeout=self.timeout)
        return False

    async def wait_until_free(self) -> None:
        """See `Lease`."""
        clock = get_running_loop().time
        free_at: float | None = None
        read_keys = {'op': 'range', 'sort_by': 'create_revision', 'has_values': False}
        query = {
            'compare': [_is_absent({'key': self._key})],
            'success': [read_keys | self._queue_range],
        }
        watch = partial(self._client.watch_query, 'get', {'key': f'{KEY_PREFIX}{self.name}'})
        holders = watch()
        while True:
            # While the lock is held, only another state of its key can make it this client's turn.
            was_held = await self._wait(holders, None if free_at is None else POLL_INTERVAL)
            try:
                response = await self._client.query('read', query, consistency='local')
            except (ClusterError, OutcomeUnknown):
                holders = watch()  # it yields the present state at once, so this is repeated
                continue
            if not response['succeeded']:  # the lock is held
                free_at = None
                if not was_held:  # it may be free again by now, which the watch would not report
                    holders = watch()
                continue
            waiting = [*response['responses'][0]['records']]
            if self._queue_key not in waiting:  # expired, or deleted by a later client on its turn
                return
            number = waiting.index(self._queue_key)
            free_at = clock() if free_at is None else free_at
            # Earlier clients get a head start, but may have vanished. So the first client waits no
            # time, the second one `TURN`, the next two `2 * TURN`, the next four `3 * TURN`, …
            if clock() >= free_at + TURN * number.bit_length():
                self._keys_to_delete = waiting[: number + 1]
                return

    async def _wait(self, holders: AsyncIterator[Any], seconds: float | None) -> bool:
        """Wait for the next state of the lock's key, for at most that long. Return if it exists."""
        with suppress(TimeoutError):
            async with timeout(seconds):
                if self._can_watch:
                    try:
                        return await anext(holders) is not None
                    except ClusterError as error:
                        self._can_watch = not isinstance(error, NotInUse)
                await sleep(POLL_INTERVAL)
        return False

    async def leave(self) -> None:
        """See `Lease`."""
        leave = {'success': [{'op': 'delete', 'key': self._queue_key}]}
        await self._client.execute('transaction', leave, timeout=RELEASE_TIMEOUT)
        await self.release()

    async def renew(self) -> bool:
        """See `Lease`."""
        response = await self._client.execute('keep_alive', {'id': self._id}, timeout=self.ttl / 3)
        return response['ttl'] is not None

    async def release(self) -> None:
        """See `Lease`. This deletes the key."""
        await self._client.execute('revoke', {'id': self._id}, timeout=RELEASE_TIMEOUT)


def _is_absent(keys: dict[str, str]) -> dict[str, Any]:
    """Return the condition of a transaction that no key in this range exists."""
    # A missing key has the version 0.
    return {**keys, 'field': 'version', 'relation': '=', 'operand': 0}


async def _has_key_value_store(client: 'Client') -> bool:
    """Return whether the cluster responds to an empty transaction like a `KeyValueStore`."""
    try:
        result = await client.query('read', {}, consistency='local')
    except (UnknownQuery, ProcessorFailed, InvalidParameters):
        return False
    return isinstance(result, dict) and result.keys() == {'revision', 'succeeded', 'responses'}


async def _has_lock(client: 'Client') -> bool:
    """Return whether the cluster rejects an empty query `holder` with the error of `Lock`."""
    try:
        await client.query('holder', {}, consistency='local')
    except InvalidParameters as error:
        return str(error).startswith('holder takes {name}: ')
    except (UnknownQuery, ProcessorFailed):
        pass
    return False

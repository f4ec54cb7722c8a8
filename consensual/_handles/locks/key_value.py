"""Locks as keys of a `KeyValueStore`, each with a lease of that store."""

from asyncio import get_running_loop, sleep, timeout
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from hashlib import sha256
from typing import Any

from consensual._handles.backend import Backend
from consensual._handles.locks.timed import TimedLock, hold_timed
from consensual.machines.kv.store import parse_record, to_latin
from consensual.machines.lock import TURN
from consensual.raft.calls.holding import Holding
from consensual.raft.calls.lease_holder import RELEASE_TIMEOUT
from consensual.raft.errors import ClusterError, NotInUse, OutcomeUnknown

KEY_PREFIX = '@locks/'
"""Precedes the name of a lock in its key."""

QUEUE_PREFIX = '@waiting/'
"""Precedes the keys of clients that wait for a lock."""

QUEUE_KEY_TTL = 3600.0
"""Seconds after which a waiting client's key in the queue expires. The client then queues again."""


class KeyValueLocks:
    """A `LockStrategy`."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def hold(
        self, name: str, ttl: float, on_wait: Callable[[], None]
    ) -> AbstractAsyncContextManager[tuple[int, Holding]]:
        """See `LockStrategy`."""
        return hold_timed(KeyLock(self._backend, name, ttl), on_wait)

    async def track_job(self, name: str, every: float, started_at: float | None) -> float:
        """See `LockStrategy`. The schedule is a lease that lasts until the job is due."""
        backend = self._backend
        if await backend.find_protocol_version() < 3:
            return 0.0
        # 62 bits, as in `KeyLock`.
        lease = {'id': int.from_bytes(sha256(f'job {name}'.encode()).digest()[:8]) >> 2}
        if started_at is None:  # the command that took the lock has set the time of the store
            found = await backend.query('lease', lease, timeout=backend.timeout)
            return min(every, float(found['remaining'] or 0))
        execute = partial(backend.execute, timeout=backend.timeout)
        remaining = started_at + every - get_running_loop().time()
        if remaining > 0 and 'error' in await execute('grant', lease | {'ttl': remaining}):
            await execute('revoke', lease)  # that of the last run has not expired yet
            await execute('grant', lease | {'ttl': remaining})
        return max(0.0, remaining)


class KeyLock(TimedLock):
    """One client's request for a lock. Its key exists while the lock is held.

    Each waiting client creates a key, its position in the queue; the oldest key is first. Clients
    follow the rules of `machines.lock` by themselves, because the store has no locks.
    """

    def __init__(self, backend: Backend, name: str, ttl: float) -> None:
        super().__init__(backend, name, ttl)
        self._key = to_latin(f'{KEY_PREFIX}{name}')
        # The id of the lease: 62 of the 128 bits of a UUID. The store's own ids start at 2 ** 62.
        self._id = self.owner.int % 2**62
        queue = f'{QUEUE_PREFIX}{sha256(name.encode()).hexdigest()}'
        self._queue_key = f'{queue}/{self.owner.hex}'
        self._queue_range = {'key': f'{queue}/', 'end': f'{queue}0'}  # '0' follows '/' in ASCII
        # Empty until it is this client's turn. Then it has the keys that the client deletes when
        # it takes the lock: its own, and all earlier ones.
        self._keys_to_delete: list[str] = []
        self._can_watch = True  # False before protocol version 3: then the client polls

    async def acquire(self) -> bool:
        """See `TimedLock`. The token is the revision in which the key was created."""
        grant = {'id': self._id, 'ttl': self.ttl}
        # The store reports an expected failure by the key 'error' in its result.
        if 'error' in await self.backend.execute('grant', grant, timeout=self.backend.timeout):
            # The lease exists since an earlier attempt. It has to last for `ttl` from now on.
            await self.backend.execute('keep_alive', {'id': self._id}, timeout=self.backend.timeout)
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
        response = await self.backend.execute('transaction', create, timeout=self.backend.timeout)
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
        await self.backend.execute('put', entry, timeout=self.backend.timeout)
        return False

    async def wait_until_free(self) -> None:
        """See `TimedLock`."""
        clock = get_running_loop().time
        free_at: float | None = None
        read_keys = {'op': 'range', 'sort_by': 'create_revision', 'has_values': False}
        query = {
            'compare': [_is_absent({'key': self._key})],
            'success': [read_keys | self._queue_range],
        }
        watch = partial(self.backend.watch_query, 'get', {'key': f'{KEY_PREFIX}{self.name}'})
        holders = watch()
        while True:
            # While the lock is held, only another state of its key can make it this client's turn.
            was_held = await self._wait(
                holders, None if free_at is None else self.backend.poll_interval
            )
            try:
                response = await self.backend.query(
                    'read', query, consistency='local', timeout=self.backend.timeout
                )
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
                await sleep(self.backend.poll_interval)
        return False

    async def leave(self) -> None:
        """See `TimedLock`."""
        leave = {'success': [{'op': 'delete', 'key': self._queue_key}]}
        await self.backend.execute('transaction', leave, timeout=RELEASE_TIMEOUT)
        await self.release()

    async def renew(self) -> bool:
        """See `TimedLock`."""
        response = await self.backend.execute('keep_alive', {'id': self._id}, timeout=self.ttl / 3)
        return response['ttl'] is not None

    async def release(self) -> None:
        """See `TimedLock`. This deletes the key."""
        await self.backend.execute('revoke', {'id': self._id}, timeout=RELEASE_TIMEOUT)


def _is_absent(keys: dict[str, str]) -> dict[str, Any]:
    """Return the condition of a transaction that no key in this range exists."""
    # A missing key has the version 0.
    return {**keys, 'field': 'version', 'relation': '=', 'operand': 0}

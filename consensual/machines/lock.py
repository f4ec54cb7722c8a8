"""Replicated locks with leases and fencing tokens.

A lease ends by itself after some time, so a lock is not held for ever if its owner fails. A fencing
token is a number by which the protected resource recognises an earlier owner.

Actions are replicated commands. Queries only read, on one node. See `table` for how leases are
stored and expire, and `queues` for the order in which waiting callers get a lock.
"""

from collections.abc import Mapping
from typing import Any, Optional

from msgspec import Struct

from consensual.machines.parameters import Index, Seconds, check_key, decode, first_number
from consensual.machines.queues import ANYONE, Queues
from consensual.machines.table import Table
from consensual.raft.handlers import CommandHandler
from consensual.raft.interfaces import Context, MachineHooks, Processor


class _Name(Struct, forbid_unknown_fields=True):
    name: str

    def __post_init__(self) -> None:
        check_key(self.name, 'name')


class _Owner(_Name):
    owner: str

    def __post_init__(self) -> None:
        super().__post_init__()
        check_key(self.owner, 'owner')


class _Acquire(_Owner):
    ttl: Seconds


class _Lease(_Name):
    owner: str = ANYONE


class _Renew(_Name):
    token: Index
    ttl: Seconds


class _Release(_Name):
    token: Index


class Lock:
    """A `StateMachine` of locks by name. See `docs/guides/key-value-and-locks.md` for details.

    Actions and their results:
        acquire {name, owner, ttl}: {acquired, owner, token, remaining}. The last three describe
            the present holder; `remaining` is in seconds.
        join_queue {name, owner, ttl}: the same, but an owner that does not get the lock gets a
            place in the queue. It must repeat the command when its turn comes: see `lease`. If the
            lock is free, but kept for an owner earlier in the queue, then `owner` is that owner,
            the token is 0, and `remaining` is the time until the caller can get the lock.
        leave_queue {name, owner}: {left}. The owner gives up its place in the queue, or the lock.
        renew {name, token, ttl}: {renewed}.
        release {name, token}: {released}.

    Queries:
        holder {name}: {owner, token}, or None.
        lease {name, owner?}: {end, time}, or None if that owner should ask for the lock now. `end`
            is when the owner can get the lock if nothing else happens. `time` is the time of the
            latest command. Both are in seconds of the cluster's clock. Without `owner`, the result
            is for callers of `acquire`.

    A lock is held for `ttl` seconds of the cluster's clock (see `Context.time`), unless it is
    renewed or released before. A token is `Context.index` of the command that acquired the lock, so
    each holder has a higher token than all earlier holders. A new cluster that begins with old data
    may use indexes again, so it adds a large offset; see `raft.core.epochs`. The protected resource
    must reject requests with a lower token than it has already seen: a paused holder may not notice
    that its lease has expired.

    Names and owners are str of 1 to 1024 bytes of UTF-8. Invalid parameters raise
    `InvalidParameters` and change nothing. Queries use the time of the latest command.

    Queues and the offset need release 2 (`consensual 2`) in use; see `raft.core.versions`.

    processors, queries: the functions of the actions and the queries by name. The node calls them.
    """

    consensual_hooks = MachineHooks()
    shape = consensual_hooks.shape

    def __init__(self) -> None:
        self.processors: Mapping[str, Processor] = {
            'acquire': self._acquire,
            'join_queue': CommandHandler(self._join_queue, release=2),
            'leave_queue': CommandHandler(self._leave_queue, release=2),
            'renew': self._renew,
            'release': self._release,
        }
        self.queries: Mapping[str, Processor] = {'holder': self._holder, 'lease': self._lease}
        Lock.reset(self)  # not an override: the subclass has not set its attributes yet

    def __repr__(self) -> str:
        return f'Lock({self._table!r})'

    @property
    def time(self) -> float:
        """The time of the latest command, in seconds of the cluster's clock."""
        return self._table.time

    def lease_end(self, name: str, owner: str = ANYONE) -> Optional[float]:
        """Return the time at which an owner can get a lock, if nothing else happens.

        That is when the present lease ends, or later if the owner is not the next one in the queue.
        Return None if the owner should ask for the lock now: it is the owner's turn, or the owner
        has no place in the queue, or has the lock already.

        owner: of `join_queue`; by default, any owner that uses `acquire`.
        """
        if owner != ANYONE and not self._queues.has_place(name, owner):
            return None
        turn = self._queues.turn(name, owner)
        if self._table.find(name) is not None:
            return self._table.expires_at(name) if turn is None else turn
        return None if turn is None or turn <= self.time else turn

    def snapshot(self) -> Any:
        """Return a copy of the state as JSON types. Later commands do not change it."""
        queues = self._queues.snapshot()
        # `consensual 1` has no queues, and cannot read them.
        return self._table.snapshot() | ({'queues': queues} if queues else {})

    def restore(self, value: Any) -> None:
        """Replace the state by that of a snapshot.

        Raises `InvalidParameters`, and changes nothing, if the value is not a snapshot.
        """
        queues = Queues()
        if isinstance(value, dict) and 'queues' in value:
            value = dict(value)
            queues.restore(value.pop('queues'))
        self._table.restore(value)
        self._queues = queues

    def reset(self) -> None:
        """Delete everything."""
        self._table = Table()  # by the name of the lock: its token and its owner
        self._queues = Queues()

    def _begin(self, context: Context) -> None:
        self._table.advance(context.time)
        self._queues.remove_ended(context.time)

    def _acquire(self, parameters: Any, *, context: Context) -> Any:
        """Grant the lock if it is free, or renew it if the same owner holds it already.

        The owner then keeps its token, so a request may be repeated after a timeout.
        """
        return self._handle_request(decode('acquire', parameters, _Acquire), ANYONE, context)

    def _join_queue(self, parameters: Any, *, context: Context) -> Any:
        """Do the same as `acquire`, but in the order of the queue."""
        request = decode('join_queue', parameters, _Acquire)
        return self._handle_request(request, request.owner, context)

    def _handle_request(self, request: _Acquire, place: str, context: Context) -> Any:
        """Grant or renew the lock if the caller may have it now; otherwise queue the caller.

        place: the caller's name in the queue: the owner for `join_queue`, `ANYONE` for `acquire`.
        """
        self._begin(context)
        name, owner = request.name, request.owner
        holder = self._table.find(name)
        if holder is None:
            turn = self._queues.turn(name, place)
            if turn is not None and turn > context.time:
                self._queues.add(name, place)
                return {
                    'acquired': False,
                    'owner': self._queues.first(name),
                    'token': 0,
                    'remaining': turn - context.time,
                }
            # The caller becomes the owner of the free lock, and this command's number the token.
            holder = context.index + first_number(context), owner
            self._queues.remove_up_to(name, place)
        token, present_owner = holder
        if present_owner == owner:
            self._table.write(name, owner, token, request.ttl)
            self._queues.set_free_at(name, self._table.expires_at(name))
        elif 'consensual 2' in context.changes:
            self._queues.add(name, place, self._table.expires_at(name))
        return {
            'acquired': present_owner == owner,
            'owner': present_owner,
            'token': token,
            'remaining': self._table.remaining(name),
        }

    def _leave_queue(self, parameters: Any, *, context: Context) -> Any:
        request = decode('leave_queue', parameters, _Owner)
        self._begin(context)
        token, owner = self._table.find(request.name) or (0, '')
        if token and owner == request.owner:
            return {'left': self._free(request.name)}
        return {'left': self._queues.remove(request.name, request.owner)}

    def _renew(self, parameters: Any, *, context: Context) -> Any:
        request = decode('renew', parameters, _Renew)
        self._begin(context)
        token, owner = self._table.find(request.name) or (0, '')  # no request has the token 0
        if token != request.token:
            return {'renewed': False}
        self._table.write(request.name, owner, token, request.ttl)
        self._queues.set_free_at(request.name, self._table.expires_at(request.name))
        return {'renewed': True}

    def _release(self, parameters: Any, *, context: Context) -> Any:
        request = decode('release', parameters, _Release)
        self._begin(context)
        token, _ = self._table.find(request.name) or (0, '')  # as in `_renew`
        return {'released': token == request.token and self._free(request.name)}

    def _free(self, name: str) -> bool:
        self._queues.set_free_at(name, self.time)
        return self._table.delete(name)

    def _holder(self, parameters: Any) -> Any:
        entry = self._table.find(decode('holder', parameters, _Name).name)
        if entry is None:
            return None
        token, owner = entry
        return {'owner': owner, 'token': token}

    def _lease(self, parameters: Any) -> Any:
        request = decode('lease', parameters, _Lease)
        end = self.lease_end(request.name, request.owner)
        return None if end is None else {'end': end, 'time': self.time}

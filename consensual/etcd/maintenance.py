"""etcd's administrative requests: members, status, leadership, alarms and hashes.

Each method takes the JSON value of a request, and returns the fields of the response.
"""

from asyncio import Lock
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from yarl import URL

from consensual import raft
from consensual.etcd.errors import (
    FAILED_PRECONDITION,
    NOT_FOUND,
    UNAVAILABLE,
    UNIMPLEMENTED,
    EtcdError,
    checked,
    permission_denied,
)
from consensual.etcd.requests import choice, flag, integer, message_reader, unsigned
from consensual.etcd.responses import (
    alarm_members,
    alarms_of,
    member_id_of,
    members_of,
    status_of,
    without_defaults,
)
from consensual.machines.kv.alarms import SET_ALARM
from consensual.raft import errors

GET, ACTIVATE, DEACTIVATE = range(3)
ALARMS = 'NONE', 'NOSPACE', 'CORRUPT'

NO_MEMBER = 'etcdserver: member not found'

_alarm_message = message_reader(
    action=choice('GET', 'ACTIVATE', 'DEACTIVATE'), memberID=unsigned, alarm=choice(*ALARMS)
)
_hash_message = message_reader(revision=integer)
_list_message = message_reader(linearizable=flag)
_remove_message = message_reader(ID=unsigned)
_move_message = message_reader(targetID=unsigned)


class Maintenance:
    """Serves the requests of operators on one node. The caller checks their tokens.

    header: returns the header of a response for a revision.
    until_current: waits until the state of the node may be read.
    """

    def __init__(
        self,
        node: 'raft.Node',
        header: Callable[[int], dict[str, str]],
        until_current: Callable[[], Awaitable[None]],
    ) -> None:
        self._node = node
        self._header = header
        self._until_current = until_current
        self._hashing = Lock()  # each hash takes a slice of every loop iteration

    async def header(self) -> dict[str, str]:
        """Return a response header. It omits the revision if the node's state cannot be read."""
        revision = 0
        with suppress(errors.ConsensualError):
            revision = (await self._node.query('changes', {}, consistency='local'))['revision']
        return self._header(revision)

    async def status(self, _: Any) -> dict[str, Any]:
        """Report the status of this node. This works even without a majority."""
        return {'header': await self.header(), **status_of(self._node)}

    async def defragment(self, _: Any) -> dict[str, Any]:
        """Do nothing: the store is in memory, and a deletion frees its space at once."""
        return {}

    async def hash(self, _: Any) -> dict[str, Any]:
        """Return the same hash as `hash_of_keys`. etcd hashes its database file instead."""
        fields = await self.hash_of_keys({})
        return {name: fields[name] for name in ('header', 'hash') if name in fields}

    async def hash_of_keys(self, value: Any) -> dict[str, Any]:
        """Return a hash of this node's keys at a revision. It is equal on all correct members."""
        if 'hash' not in self._node.queries:
            raise EtcdError(UNIMPLEMENTED, 'etcdserver: this state machine has no hash')
        revision = max(0, _hash_message(value).get('revision', 0))
        await self._until_current()
        async with self._hashing:
            result = await self._node.query('hash', {'revision': revision}, consistency='local')
        checked(result)
        fields = {
            'hash': result['hash'],
            'compact_revision': str(result['compacted_revision'] or -1),
        }
        return {'header': self._header(result['revision']), **without_defaults(fields)}

    # members

    async def list_members(self, value: Any) -> dict[str, Any]:
        """List the members, as this node knows them unless the request is `linearizable`."""
        if _list_message(value).get('linearizable'):
            await self._node.ensure_linearizable()
        await self._until_current()
        return {'header': self._header(0), 'members': members_of(self._node)}

    async def remove_member(self, value: Any) -> dict[str, Any]:
        """Detach a member, and list the others."""
        member = _remove_message(value).get('ID', 0)
        await self._node.ensure_linearizable()
        status = self._node.status
        if (url := _find((*status.voters, *status.learners, *status.replicas), member)) is None:
            raise EtcdError(NOT_FOUND, NO_MEMBER)
        if status.voters == (url,):
            text = 'etcdserver: re-configuration failed due to not enough started members'
            raise EtcdError(FAILED_PRECONDITION, text)
        before = members_of(self._node)  # a node that has removed itself knows no members
        try:
            await self._node.operations.detach_nodes([url])
        except errors.UnknownMember:
            raise EtcdError(NOT_FOUND, NO_MEMBER) from None
        except errors.NodeUnreachable:  # the others would have no majority
            raise EtcdError(UNAVAILABLE, 'etcdserver: unhealthy cluster') from None
        except errors.MembershipChangeInProgress as error:
            raise EtcdError(FAILED_PRECONDITION, f'etcdserver: {error}') from None
        others = [each for each in before if each['ID'] != str(member)]
        return {'header': self._header(0), 'members': others}

    async def move_leader(self, value: Any) -> dict[str, Any]:
        """Transfer leadership to a voter.

        Any member accepts this request, whereas in etcd only the leader does.
        """
        url = _find(self._node.status.voters, _move_message(value).get('targetID', 0))
        bad_target = EtcdError(FAILED_PRECONDITION, 'etcdserver: bad leader transferee')
        if url is None:
            raise bad_target
        try:
            await self._node.operations.transfer_leadership(url)
        except errors.UnknownMember:
            raise bad_target from None
        except errors.TransferFailed as error:
            raise EtcdError(UNAVAILABLE, f'etcdserver: {error}') from None
        return {}

    # alarms

    async def list_alarms(self, value: Any) -> dict[str, Any]:
        """List the alarms, or those of one kind. Rejects a request that would change them."""
        message = _alarm_message(value)
        action = message.get('action', GET)
        if action not in (GET, DEACTIVATE):
            raise permission_denied()
        await self._node.ensure_linearizable()
        kind = ALARMS[message.get('alarm', 0)]
        alarms = [each for each in alarms_of(self._node) if kind in ('NONE', each['alarm'])]
        if action == DEACTIVATE and alarms:
            raise permission_denied()
        return {'header': await self.header(), **without_defaults({'alarms': alarms})}

    async def alarm(self, value: Any) -> dict[str, Any]:
        """List, activate or disarm alarms."""
        message = _alarm_message(value)
        action = message.get('action', GET)
        kind = ALARMS[message.get('alarm', 0)]
        if action == GET:
            return await self.list_alarms(value)
        if kind == 'NONE':
            return {'header': await self.header()}
        change = {'member': message.get('memberID', 0), 'alarm': kind}
        try:
            result = await self._node.operations.administer(
                SET_ALARM, {**change, 'is_active': action == ACTIVATE}
            )
        except errors.NotInUse as error:
            if action == DEACTIVATE:  # there is no alarm before that protocol version
                return {'header': await self.header()}
            raise EtcdError(FAILED_PRECONDITION, f'etcdserver: {error}') from None
        fields = without_defaults({'alarms': alarm_members(self._node, result)})
        return {'header': self._header(result['revision']), **fields}


def _find(urls: tuple[URL, ...], member: int) -> URL | None:
    """Return the URL of the member with that id in etcd's format."""
    return next((url for url in urls if member_id_of(url) == str(member)), None)

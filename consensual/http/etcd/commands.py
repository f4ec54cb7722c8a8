"""Chooses the command of the key-value store by which a request of etcd's API is applied.

All members have `transaction`. The commands with base64 exist while `consensual 2` is in use: they
are shorter for binary values, have room for etcd's largest request, or take less time.
"""

from asyncio import get_running_loop
from math import inf

from msgspec import Raw, json

from consensual import raft
from consensual.http.etcd.errors import invalid
from consensual.machines.key_value import REQUEST_LIMIT
from consensual.machines.transactions import TOO_LARGE, Put, Transaction, count_bytes, to_base64
from consensual.raft.driver.parameters import SIZE_LIMIT

SHORT_COMMAND = 1 << 10
"""Up to so many bytes, it does not matter which command is the shorter one."""

CHECK_INTERVAL = 1.0
"""Seconds for which puts rely on an earlier status of the node, because making one takes long."""

_encode = json.Encoder().encode


class Commands:
    """Makes the action and the parameters of commands for one node."""

    def __init__(self, node: 'raft.Node') -> None:
        self._node = node
        self._has_base64 = False
        self._checked_at = -inf

    def for_plain_put(self, put: Put) -> Raw | None:
        """Return the parameters of `base64_put`; None if the put needs a transaction."""
        if put.value is None or put.lease != 0 or put.has_previous:
            return None
        if get_running_loop().time() - self._checked_at >= CHECK_INTERVAL:
            self._check_release()
        if not self._has_base64 or len(put.key) + len(put.value) > SHORT_COMMAND:
            return None
        fields = {'key': put.key.encode('latin-1'), 'value': put.value.encode('latin-1')}
        return Raw(_encode(fields))

    def for_transaction(self, transaction: Transaction) -> tuple[str, Raw]:
        """Return the shorter of the two commands. Raises `EtcdError` above etcd's limit."""
        action, text = 'transaction', _encode(transaction)
        if len(text) > SHORT_COMMAND:
            size = count_bytes(transaction)
            if size > REQUEST_LIMIT:
                raise invalid(TOO_LARGE)
            # Only `base64_transaction` may be larger than other commands.
            fits = len(action) + len(text) <= SIZE_LIMIT
            if (not fits or len(text) > size * 4 // 3) and self._check_release():
                other = _encode(to_base64(transaction))
                if not fits or len(other) < len(text):
                    action, text = 'base64_transaction', other
        return action, Raw(text)

    def _check_release(self) -> bool:
        """Find out whether all members have the commands with base64, and return that."""
        release = self._node.status.in_use.partition(',')[0]
        is_known = {'base64_put', 'base64_transaction'} <= self._node.processors.keys()
        self._has_base64 = is_known and release not in ('', 'consensual 1')
        self._checked_at = get_running_loop().time()
        return self._has_base64

"""Chooses the command of the key-value store by which a request of etcd's API is applied.

Every release has the command `transaction`. `base64_put` is faster. `base64_transaction` is shorter
for binary values, and can hold etcd's largest request. These two are used only when the cluster has
been upgraded to the release `consensual 2` or later; see `NodeStatus.in_use`.
"""

from asyncio import get_running_loop
from math import inf

import msgspec
from msgspec import Raw

from consensual import raft
from consensual.http.etcd.errors import invalid
from consensual.machines.kv.transactions import TOO_LARGE, Put, Transaction, count_bytes, to_base64
from consensual.machines.parameters import REQUEST_LIMIT
from consensual.raft.parameters import SIZE_LIMIT

SHORT_COMMAND = 1 << 10
"""Up to this size in bytes, a command is used without checking whether another would be shorter."""

CHECK_INTERVAL = 1.0
"""Seconds for which puts reuse the result of `_check_release`, because `Node.status` is slow."""

_encode = msgspec.json.Encoder().encode


class Commands:
    """Makes the action (the name) and the encoded parameters of commands for one node."""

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
        """Return the shorter command: action, parameters. Raises `EtcdError` above etcd's limit."""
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

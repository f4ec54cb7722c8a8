"""A table with keys that expire, in which `Lock` keeps its locks.

The table does not read a clock: its time is that of the latest command. So a key expires at the
same command on every node.
"""

from typing import Any, Optional

import msgspec

from consensual.machines.expiry_times import ExpiryTimes
from consensual.raft.errors import InvalidParameters

MAX_EXPIRED_PER_COMMAND = 64
"""Maximum number of expired records that one command removes."""

Entry = tuple[int, Any]
"""The index of a command, and a value. For a `Lock`, these are the token and the owner."""

_encode = msgspec.json.Encoder().encode
_decoder: msgspec.json.Decoder[Entry] = msgspec.json.Decoder(Entry)


class Table:
    """Values by key, each with an expiry time.

    Each entry is stored as a record: its JSON text. So a reader gets a copy of its own, and a
    snapshot does not have to copy the values.

    All methods treat an expired entry as missing. Its record is removed later: each command removes
    only some expired records, so that no command takes long. Nodes may do this at different
    commands, which changes no result.

    time: the time of the latest command, in seconds of the cluster's clock (see `Context.time`).
    """

    def __init__(self) -> None:
        self.time = 0.0
        self._records: dict[str, str] = {}
        self._expiries = ExpiryTimes()

    def __repr__(self) -> str:
        return f'Table({len(self._records)} records at {self.time:.3f} s)'

    def advance(self, time: float) -> None:
        """Set the time to that of the present command, and remove some expired records."""
        self.time = time
        for key in self._expiries.pop_expired(time, MAX_EXPIRED_PER_COMMAND):
            del self._records[key]

    def find(self, key: str) -> Optional[Entry]:
        """Return the entry of a key; None if it is missing or expired."""
        record = self._records.get(key)
        if record is None or self._expiries.is_expired(key, self.time):
            return None
        return _decoder.decode(record)

    def remaining(self, key: str) -> float:
        """Return the seconds until an existing key expires."""
        return self.expires_at(key) - self.time

    def expires_at(self, key: str) -> float:
        """Return when an existing key expires, by the cluster's clock."""
        return self._expiries.instants[key]

    def write(self, key: str, value: Any, index: int, ttl: float) -> None:
        """Set the value of a key.

        index: stored with the value: see `Entry`.
        ttl: seconds until the key expires.
        """
        self._records[key] = _encode((index, value)).decode()
        self._expiries.put(key, self.time + ttl)

    def delete(self, key: str) -> bool:
        """Delete a key; return whether it existed and had not expired."""
        if key not in self._records:
            return False
        existed = not self._expiries.is_expired(key, self.time)
        self._expiries.discard(key)
        del self._records[key]
        return existed

    def snapshot(self) -> dict[str, Any]:
        """Return a copy of the state as JSON types, without expired entries."""
        records, expiries = dict(self._records), dict(self._expiries.instants)
        for key in self._expiries.expired_keys(self.time):
            del records[key], expiries[key]
        return {'time': self.time, 'records': records, 'expiries': expiries}

    def restore(self, value: Any) -> None:
        """Replace the state by that of a snapshot.

        Raises `InvalidParameters`, and changes nothing, if the value is not a snapshot.
        """
        if not is_table_snapshot(value) or value['records'].keys() != value['expiries'].keys():
            raise InvalidParameters(
                'invalid snapshot: expected {time, records, expiries}; restore it with the class '
                'of state machine that made it'
            )
        self.time, self._records = value['time'], dict(value['records'])
        self._expiries = ExpiryTimes(dict(value['expiries']))


def is_table_snapshot(value: Any) -> bool:
    """Return whether the value has the form of a snapshot of a `Table`.

    Early snapshots of `KeyValueStore` have it, too. Only they contain keys without an expiry time.
    """
    match value:
        case {'time': float(), 'records': dict(records), 'expiries': dict(expiries), **others}:
            texts, instants = map(type, records.values()), map(type, expiries.values())
            return not others and {*texts} <= {str} and {*instants} <= {float}
    return False

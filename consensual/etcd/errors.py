"""Errors that use etcd's exact messages and codes, because etcd clients match on them."""

from collections.abc import Mapping
from typing import Any

from consensual.machines.kv.alarms import MarkedCorrupt
from consensual.machines.kv.machine import LEASE_EXISTS
from consensual.machines.kv.quota import QuotaExceeded
from consensual.machines.kv.transactions import COMPACTED, FUTURE, NO_KEY, NO_LEASE, TOO_LARGE
from consensual.raft import errors
from consensual.raft.errors import ConsensualError

UNKNOWN = 2
INVALID = 3
NOT_FOUND = 5
EXHAUSTED = 8
FAILED_PRECONDITION = 9
OUT_OF_RANGE = 11
UNIMPLEMENTED = 12
INTERNAL = 13
UNAVAILABLE = 14
CANCELLED = 1
DEADLINE_EXCEEDED = 4
PERMISSION_DENIED = 7
UNAUTHENTICATED = 16
DATA_LOSS = 15
"""Status codes of gRPC. etcd uses them in its JSON errors, too."""

NO_LEADER = 'etcdserver: no leader'
STOPPED = 'etcdserver: server stopped'
NO_SPACE = 'etcdserver: mvcc: database space exceeded'

STATUSES: Mapping[int, int] = {
    INVALID: 400,
    NOT_FOUND: 404,
    PERMISSION_DENIED: 403,
    EXHAUSTED: 429,
    FAILED_PRECONDITION: 412,
    OUT_OF_RANGE: 400,
    UNKNOWN: 500,
    DATA_LOSS: 500,
    UNIMPLEMENTED: 501,
    UNAVAILABLE: 503,
    UNAUTHENTICATED: 401,
}
"""HTTP status for each code."""

STORE_ERRORS: Mapping[str, int] = {
    NO_KEY: INVALID,
    NO_LEASE: NOT_FOUND,
    LEASE_EXISTS: FAILED_PRECONDITION,
    FUTURE: OUT_OF_RANGE,
    COMPACTED: OUT_OF_RANGE,
    TOO_LARGE: INVALID,
}
"""Codes for the errors that a command or a query returns in its result."""


class EtcdError(Exception):
    """A request failed. The message and the code match etcd's."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


def invalid(text: str) -> EtcdError:
    """Return the error for a request that is not valid. Adds `etcdserver: ` before the text."""
    return EtcdError(INVALID, f'etcdserver: {text}')


def checked(result: Any) -> Any:
    """Return the result of a command or query. Raises `EtcdError` if it contains an error."""
    if 'error' in result:
        raise EtcdError(STORE_ERRORS[result['error']], f'etcdserver: {result["error"]}')
    return result


def permission_denied() -> EtcdError:
    """Return the error for a request that needs the operator token."""
    return EtcdError(PERMISSION_DENIED, 'etcdserver: permission denied')


def error_of(error: ConsensualError) -> EtcdError:
    """Convert an error to one that etcd clients understand.

    After the code `UNAVAILABLE`, clients retry, or switch to another member.
    """
    match error:
        case errors.ProcessorFailed(__cause__=QuotaExceeded()):
            return EtcdError(EXHAUSTED, NO_SPACE)
        case MarkedCorrupt() | errors.ProcessorFailed(__cause__=MarkedCorrupt()):
            return EtcdError(DATA_LOSS, 'etcdserver: corrupt cluster')
        case errors.TooLarge() | errors.ProcessorFailed(__cause__=errors.TooLarge()):
            return invalid('request is too large')
        case errors.InvalidParameters():
            return invalid(str(error))
        case errors.Overloaded():
            return EtcdError(EXHAUSTED, 'etcdserver: too many requests')
        case errors.OutcomeUnknown():
            return EtcdError(UNAVAILABLE, 'etcdserver: request timed out')
        case errors.ClusterError():
            return EtcdError(UNAVAILABLE, NO_LEADER)
        case errors.NodeStopped():
            return EtcdError(UNAVAILABLE, STOPPED)
    return EtcdError(UNKNOWN, f'etcdserver: {error}')

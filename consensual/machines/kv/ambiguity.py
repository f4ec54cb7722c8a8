"""Refuses the transactions whose meaning would differ from what their caller expects.

The store keeps bytes, and `transaction` and `read` take and return one character for each byte. For
`put` and `get`, the same str is text, which they store as UTF-8. The two agree only on ASCII, and a
str does not tell which one its sender meant. So other characters are refused, in both directions.

A comparison without `field` compares the number of writes, which is not the `version` of `get`.

A command is checked twice. The node that receives it refuses it before the log, even beside nodes
of an earlier release. From protocol version 10 on, the command also checks itself. That covers an
application's wrappers, which have no `validate`, and the result, which depends on the state.

Two senders mean bytes, and are exempt: etcd's API (see `is_from_etcd`), and the clients of a lock.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import Raw, json

from consensual._protocol_versions import ASCII_TRANSACTIONS
from consensual.machines.kv.store import LOCK_PREFIX, from_latin
from consensual.raft.errors import InvalidParameters
from consensual.raft.interfaces import current_handler

LAST_CHARACTERS = '\xff\uffff\U0010ffff'
"""Callers append these to an `end`. As text and as bytes, they sort after the keys of a prefix."""


def is_from_etcd(parameters: Any) -> bool:
    """Return whether the parameters of a command are an encoded `Transaction`, as from etcd's API.

    Its JSON begins with the tag `op`, which `validate` refuses from all other callers.
    """
    if type(parameters) is Raw:
        return memoryview(parameters)[:6].tobytes() == b'{"op":'
    return isinstance(parameters, dict) and 'op' in parameters  # decoded for a wrapper


def is_in_old_command() -> bool:
    """Return whether the caller is a command that must end as it did in earlier releases."""
    call = current_handler.get()
    return call is not None and call.is_active and call.protocol_version < ASCII_TRANSACTIONS


def validate(text: str) -> None:
    """Check a new transaction before it enters the log; see `CommandHandler.validate`."""
    if is_in_old_command():  # through `call_later`
        return
    request = json.decode(text)
    if is_from_etcd(request):
        raise InvalidParameters('only a nested transaction has `op`: remove it from the outermost')
    check_request(request)


def check_request(request: Any) -> None:
    """Raise `InvalidParameters` if a transaction, or a part of it, is ambiguous.

    request: JSON types, or a `Raw`. What is invalid in another way is left to the decoder.
    """
    if type(request) is Raw:
        request = json.decode(request)
    if not isinstance(request, Mapping):
        return
    for name, item in request.items():
        if isinstance(item, str):
            if not item.isascii():
                _check_text(name, item)
        elif isinstance(item, (list, tuple)):
            for part in item:
                check_request(part)
    # With the operand 0, both kinds of version only tell whether the key exists.
    if request.get('operand') and 'field' not in request:
        raise InvalidParameters(
            "a comparison with an `operand` needs a `field`: pass 'mod_revision' to compare the "
            "version that `get` returns, 'version' for the number of writes, or 'value'"
        )


def _check_text(name: str, text: str) -> None:
    if name == 'key' and _is_lock_key(text):
        return
    if name == 'end' and text.rstrip(LAST_CHARACTERS).isascii():
        return
    if name in ('key', 'end', 'value', 'operand'):
        raise InvalidParameters(
            f'`{name}` is not ASCII, so a transaction would garble it: send `base64_transaction`, '
            'with all keys and values as base64 of their UTF-8. For a JSON value, the escapes of '
            '`json.dumps` are enough'
        )


def check_result(result: Mapping[str, Any]) -> None:
    """Raise `InvalidParameters` if the result of a `read` has a record that is not ASCII."""
    records = result.get('records', {})
    if not (all(map(str.isascii, records)) and all(map(str.isascii, records.values()))):
        check_records(records.items())
    for response in result.get('responses', ()):
        check_result(response)


def check_records(records: Iterable[tuple[str, str]]) -> None:
    """Raise `InvalidParameters` unless a transaction can return these keys and their records."""
    for key, record in records:
        if not (key.isascii() and record.isascii()) and not _is_lock_key(key):
            name = (from_latin(key) or key)[:100]
            # Nodes compare this message, so use `!a`: `repr` depends on the version of Unicode.
            raise InvalidParameters(
                f'the transaction was not applied, because it would garble the key {name!a} or its '
                'value, which is not ASCII. Read text with the queries `get` and `range`. Or send '
                "`base64_transaction`, and call encode('latin-1') on the keys and records that it "
                'returns, to get their bytes'
            )


def _is_lock_key(key: str) -> bool:
    """Return whether this is a lock's key as its clients send it: UTF-8, one character per byte."""
    return key.startswith(LOCK_PREFIX) and max(key) <= '\xff' and from_latin(key) is not None

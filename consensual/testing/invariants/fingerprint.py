"""`fingerprint`: comparable copies of the results and states of the state machine under test."""

import json
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from typing import Any

LENGTH_LIMIT = 2000
"""A longer text is cut after this many characters, and its length and SHA-256 are appended."""


def fingerprint(value: Any) -> object:
    """Return a text that is equal for equal values, and keeps what the value is at this moment.

    Objects that are not of JSON types are represented by the name of their type only, so different
    ones may have the same fingerprint. Never raises.
    """
    if isinstance(value, BaseException):
        return f'{type(value).__name__}: {_text_of_error(value)}'
    if isinstance(value, dict):  # a large state is often large because of a few long texts
        value = {key: _shortened(part) for key, part in value.items()}
    try:
        text = json.dumps(value, sort_keys=True, separators=(',', ':'), default=_type_name)
    except (TypeError, ValueError, RecursionError):  # keys of invalid or mixed types, or a cycle
        text = _text_of(value, set())
    return text if len(text) <= LENGTH_LIMIT else _abridged(text)


def class_of_error(error: object) -> str:
    """Return the name of the class in the fingerprint of an exception."""
    return str(error).partition(':')[0]


def visible_state(snapshot: Any) -> Any:
    """Return the snapshot of an `ObjectMachine` without its unused parts, for short messages.

    Any other snapshot is returned as it is.
    """
    match snapshot:
        case {'has_initial_state': True, 'parts': dict(parts), 'locks': dict(locks)}:
            state = parts[''] if [*parts] == [''] else parts
            if any(locks.values()):
                return {'object': state, '@locks.': locks}
            return state
    return snapshot


def difference(before: Any, after: Any) -> str:
    """Return the first place where two values differ, with the values there.

    The place is a path such as `['users'][2]`. `before` must consist of JSON types. If `after` does
    not, the path may end above the part that differs.
    """
    with suppress(TypeError, ValueError, RecursionError):  # as for `fingerprint`
        after = json.loads(json.dumps(after, default=_type_name))
    place = ''
    old = fingerprint(before)
    new = fingerprint(after)
    while True:
        olds = _parts(before)
        news = _parts(after)
        changed = (key for key in olds | news if _part(olds, key) != _part(news, key))
        key = next(changed, None)
        if key is None:
            return f'{place and f"at {place}, "}{old} before, {new} after'
        place += f'[{key!r}]'
        old, new = _part(olds, key), _part(news, key)
        before, after = olds.get(key), news.get(key)


def _parts(value: Any) -> dict[Any, Any]:
    """Return the items of a dict or a list by key or index; an empty dict for other values."""
    if isinstance(value, dict):
        return value
    return dict(enumerate(value)) if isinstance(value, list) else {}


def _part(parts: dict[Any, Any], key: Any) -> object:
    return fingerprint(parts[key]) if key in parts else 'nothing'


def _shortened(value: Any) -> Any:
    return _abridged(value) if isinstance(value, str) and len(value) > LENGTH_LIMIT else value


# The same long texts are in the state after every command. The cache gives a speed-up of 1.2.
@lru_cache(maxsize=16)
def _abridged(text: str) -> str:
    digest = sha256(text.encode(errors='backslashreplace')).hexdigest()
    return f'{text[:LENGTH_LIMIT]}… {len(text)} characters, {digest}'


def _type_name(value: object) -> str:
    return f'<{type(value).__name__}>'


def _text_of(value: Any, containers: set[int]) -> str:
    """Return a text for a value that `json.dumps` rejects, or for a part of such a value.

    containers: the ids (`id()`) of the dicts and lists around the value. If the value is one of
        them, it contains itself.
    """
    if id(value) in containers:
        return '<a cycle>'
    if isinstance(value, dict):
        inside = containers | {id(value)}
        items = [f'{_text_of(k, inside)}: {_text_of(v, inside)}' for k, v in value.items()]
        return '{' + ', '.join(sorted(items)) + '}'
    if isinstance(value, (list, tuple)):
        return '[' + ', '.join(_text_of(item, containers | {id(value)}) for item in value) + ']'
    if value is None or isinstance(value, (str, int, float)):
        return repr(value)
    return _type_name(value)


def _text_of_error(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - an error in the exception's own __str__
        return '<str() failed>'

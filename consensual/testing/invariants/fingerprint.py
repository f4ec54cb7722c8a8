"""`fingerprint`: comparable copies of the results and states of the state machine under test.

Fingerprints are compared as texts. `contrast` says where two of them differ.
"""

import json
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from itertools import takewhile
from operator import eq
from typing import Any
from zlib import crc32

from consensual._host.logs import shorten

LENGTH_LIMIT = 2000
"""A longer text is cut after this many characters, and its length and SHA-256 are appended."""

KEPT_LENGTH = 20_000
"""Up to this length, a fingerprint that was cut also keeps the whole text, for `contrast`."""

SHOWN_LENGTH = 100
"""A message shows at most this many characters of a value."""

MOST_ATTRIBUTES = 100
"""A dict with more keys is taken for data, and not for the attributes of an object."""

_NOT_JSON = TypeError, ValueError, RecursionError  # keys of invalid or mixed types, or a cycle


def _type_name(value: object) -> str:
    return f'<{type(value).__name__}>'


_encode = json.JSONEncoder(sort_keys=True, separators=(',', ':'), default=_type_name).encode


class _Cut(str):
    """A fingerprint that was cut.

    kept: what `contrast` can use: the whole text, or the outline of a state; '' if there is none.
    is_outline: `kept` has only a length and a checksum in place of each long attribute.
    """

    __slots__ = 'is_outline', 'kept'
    kept: str
    is_outline: bool


def fingerprint(value: Any) -> object:
    """Return a text that is equal for equal values, and keeps what the value is at this moment.

    Objects that are not of JSON types are represented by the name of their type only, so different
    ones may have the same fingerprint. Never raises.
    """
    if isinstance(value, BaseException):
        return f'{type(value).__name__}: {_text_of_error(value)}'
    value = _with_short_texts(value)
    try:
        text = _encode(value)
    except _NOT_JSON:
        text = _text_of(value, set())
    return _cut(text)


def fingerprint_of_state(state: Any, earlier: object = None) -> object:
    """Return the `fingerprint` of a state. That of a large one can name the attribute that differs.

    earlier: the fingerprint of the state before. It only saves time: if that state was large, this
        one is encoded attribute by attribute at once, and not as a whole first.
    """
    if not _is_large(earlier):
        whole = fingerprint(state)
        if not _is_large(whole):
            return whole
    try:
        return _cut(*_encode_with_outline(_with_short_texts(state)))
    except _NOT_JSON:
        return fingerprint(state)


def _is_large(text: object) -> bool:
    return isinstance(text, _Cut) and (text.is_outline or not text.kept)


def _cut(text: str, outline: str = '') -> str:
    if len(text) <= LENGTH_LIMIT:
        return text
    cut = _Cut(_abridged(text))
    is_kept = len(text) <= KEPT_LENGTH
    cut.kept = text if is_kept else outline
    cut.is_outline = not is_kept and bool(outline)
    return cut


def _encode_with_outline(state: Any) -> tuple[str, str]:
    """Return the JSON text of a state, and one with a short summary for each long attribute."""
    has_attributes = isinstance(state, dict) and len(state) <= MOST_ATTRIBUTES
    if not has_attributes or not all(type(key) is str for key in state):
        return _encode_with_summary(state)
    texts, outlines = [], []
    for key in sorted(state):
        is_part = key in ('', 'object') or key.endswith('.')  # see `visible_state`
        encode = _encode_with_outline if is_part else _encode_with_summary
        text, outline = encode(state[key])
        name = _encode(key)
        texts.append((name, text))
        outlines.append((name, outline))
    return _join(texts), _join(outlines)


def _encode_with_summary(value: Any) -> tuple[str, str]:
    text = _encode(value)
    if len(text) <= LENGTH_LIMIT:
        return text, text
    return text, f'"<{len(text)} characters, checksum {crc32(text.encode()):08x}>"'


def _join(members: Iterable[tuple[str, str]]) -> str:
    return '{' + ','.join(map(':'.join, members)) + '}'


def contrast(one: object, other: object) -> tuple[str, str]:
    """Return two fingerprints that differ, for a message. Of long ones, return only what differs.

    The first text then ends with the place, as in `("0 at ['counts']['tea']", 'nothing')`.
    """
    if len(f'{one}{other}') <= 2 * SHOWN_LENGTH:
        return str(one), str(other)
    try:
        values = [json.loads(_kept_text(each)) for each in (one, other)]
    except _NOT_JSON:  # such as an exception, or a large result
        return _excerpts(str(one), str(other))
    if _is_large(one) or _is_large(other):  # compare summaries with summaries
        values = [json.loads(_encode_with_outline(value)[1]) for value in values]
    place, first, second = _first_difference(*values)
    return f'{first} at {place}' if place else first, second


def _kept_text(text: object) -> str:
    return text.kept or text if isinstance(text, _Cut) else str(text)


def _excerpts(one: str, other: str) -> tuple[str, str]:
    """Return two texts; of long ones, only the surroundings of the first character that differs."""
    if max(len(one), len(other)) <= SHOWN_LENGTH:
        return one, other
    common = sum(takewhile(bool, map(eq, one, other)))  # the number of equal first characters
    start = max(0, common - SHOWN_LENGTH // 2)
    end = start + SHOWN_LENGTH

    def excerpt(text: str) -> str:
        return ('…' if start else '') + text[start:end] + ('…' if len(text) > end else '')

    return excerpt(one), excerpt(other)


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
    with suppress(*_NOT_JSON):
        after = json.loads(json.dumps(after, default=_type_name))
    place, old, new = _first_difference(before, after)
    return f'{place and f"at {place}, "}{old} before, {new} after'


def _first_difference(one: Any, other: Any) -> tuple[str, str, str]:
    """Return the innermost place of the first difference, and the two values there as texts."""
    place = ''
    first = fingerprint(one)
    second = fingerprint(other)
    while True:
        ones = _parts(one)
        others = _parts(other)
        changed = (key for key in ones | others if _part(ones, key) != _part(others, key))
        key = next(changed, None)
        if key is None:
            return place, *_excerpts(_kept_text(first), _kept_text(second))
        place += f'[{shorten(repr(key), SHOWN_LENGTH)}]'
        first, second = _part(ones, key), _part(others, key)
        one, other = ones.get(key), others.get(key)


def _parts(value: Any) -> dict[Any, Any]:
    """Return the items of a dict or a list by key or index; an empty dict for other values."""
    if isinstance(value, dict):
        return value
    return dict(enumerate(value)) if isinstance(value, list) else {}


def _part(parts: dict[Any, Any], key: Any) -> object:
    return fingerprint(parts[key]) if key in parts else 'nothing'


def _with_short_texts(value: Any) -> Any:
    """Abridge the texts in a dict. A large state is often large because of a few long texts."""
    if isinstance(value, dict):
        return {key: _shortened(part) for key, part in value.items()}
    return value


def _shortened(value: Any) -> Any:
    return _abridged(value) if isinstance(value, str) and len(value) > LENGTH_LIMIT else value


# The same long texts are in the state after every command. The cache gives a speed-up of 1.2.
@lru_cache(maxsize=16)
def _abridged(text: str) -> str:
    digest = sha256(text.encode(errors='backslashreplace')).hexdigest()
    return f'{text[:LENGTH_LIMIT]}… {len(text)} characters, {digest}'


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

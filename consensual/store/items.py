"""`NamedMethod`: encodes the calls of a named queue, and decodes the items that they return.

No node knows the type of these items. So a record lists the fields that are at their defaults, and
a worker whose class lacks such a field can still run the job; see `Purpose.is_item`.
"""

import re
from collections.abc import Hashable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any

from msgspec import Raw

from consensual._parts import find_method, is_generic
from consensual.collections.queue.records import MAX_DELAY
from consensual.objects.codec.annotations import find_form
from consensual.objects.codec.forms import ENCODING_ERRORS, encode, explain, split_object
from consensual.objects.codec.plain import find_plain_test
from consensual.objects.codec.records import Record
from consensual.objects.codec.rules import CURRENT, ITEM, PLAIN_ITEM
from consensual.objects.codec.unions import Union
from consensual.objects.methods import Method
from consensual.raft.commands.built_in import MAX_SECONDS
from consensual.raft.commands.parameters import CheckedText
from consensual.raft.errors import InvalidParameters
from consensual.raft.guards.offered_names import ANY_QUEUE
from consensual.raft.schema.tags import DEFAULTS
from consensual.store.envelopes import read_envelope, write_envelope
from consensual.store.queue import NamedQueue

ITEM_PARAMETERS = {'put': 'item', 'put_many': 'items'}

_DEFAULTS_KEY = f'"{DEFAULTS}":'.encode()
# The list follows the fields of its record. No string contains this, because quotes are escaped.
_LIST_OF_DEFAULTS = re.compile(b',' + re.escape(_DEFAULTS_KEY) + rb'\[(?:"(?:[^"\\]|\\.)*",?)*\]')


class NamedMethod:
    """A `DecoratedMethod` of a named queue. What it does not define is that of `inner`."""

    def __init__(self, queue: str, inner: Method) -> None:
        self.inner = inner
        self.queue = queue
        self.carrier = ANY_QUEUE + inner.function.__name__
        self.adds_items = inner.function.__name__ in ITEM_PARAMETERS
        self._returns_items = is_generic(inner.function.__annotations__['return'])
        self._rules = CURRENT.refusing_unknown_fields if inner.is_strict else CURRENT

    def __getattr__(self, name: str) -> Any:
        value = vars(self)[name] = getattr(self.inner, name)
        return value

    @cached_property
    def strict(self) -> 'NamedMethod':
        """See `Method.strict`."""
        return NamedMethod(self.queue, self.inner.strict)

    @cached_property
    def pack_arguments(self) -> Any:
        """Like `pack`, but without the envelope."""
        return _ItemWriter(self.inner).pack if self.adds_items else self.inner.pack

    def pack(self, arguments: tuple[Any, ...], keywords: Mapping[str, Any]) -> CheckedText | Raw:
        """Return the envelope of a call."""
        packed: CheckedText | Raw = self.pack_arguments(arguments, keywords)
        return type(packed)(write_envelope(self.queue, bytes(packed)))

    def unpack_result(self, result: Any) -> Any:
        """Return a result as its annotated type."""
        if result and self._returns_items:
            # Only a class that lacks a field needs the lists. A dict must not show them.
            with suppress(ValueError):
                text = _LIST_OF_DEFAULTS.sub(b'', encode(result))
                return self.inner.result.restore(text, self._rules)
        return self.inner.unpack_result(result)

    def condition_key(self, text: str) -> Hashable:
        """See `DecoratedMethod`."""
        key = self.inner.condition_key(str(read_envelope(text).arguments, 'utf-8'))
        return (self.queue, key) if key else self.queue

    def when_key(self, _: str) -> str:
        """See `DecoratedMethod`."""
        return self.queue


class _ItemWriter:
    """Packs the arguments of `put` or `put_many`. Raises `InvalidParameters` for some types."""

    def __init__(self, method: Method) -> None:
        _ = method.packer  # it has the better error for a type that JSON cannot represent
        self._method = method
        self._name = ITEM_PARAMETERS[method.function.__name__]
        self._untyped: Method = find_method(NamedQueue[Any], method.function.__name__)
        form = self._form = find_form(method.hints[self._name])
        unions = [each for each in form.tree if isinstance(each, Union) and each.tagged]
        records = [each for each in form.tree if isinstance(each, Record)]
        for union in unions:
            _check_members(union)
        if any(DEFAULTS in each.fields for each in records):
            raise InvalidParameters(f'the name {DEFAULTS!r} is reserved: rename that field')
        self._has_marks = bool(unions) or any(each.defaults for each in records)

    def pack(self, arguments: tuple[Any, ...], keywords: Mapping[str, Any]) -> CheckedText | Raw:
        is_plain = self._has_marks and len(arguments) == 1 and self._is_plain(arguments[0])
        if is_plain:
            packed = self._untyped.pack(([],), keywords)  # the item is filled in below
        else:
            packed = self._method.pack(arguments, keywords)
        _check_durations(keywords.get('delay', 0), keywords.get('keep', 0))
        if not self._has_marks and _DEFAULTS_KEY not in bytes(packed):
            return packed
        rules = PLAIN_ITEM if is_plain and not self._form.has_models else ITEM
        try:
            item = self._form.write(arguments[0] if arguments else keywords[self._name], rules)
            return type(packed)(encode(split_object(packed) | {self._name: item}))
        except ENCODING_ERRORS as error:
            raise InvalidParameters(f'invalid {explain(self._name, error)}') from error

    def _is_plain(self, item: object) -> bool:
        """Return True if an item needs no trial encoding to show that it can be read back."""
        with suppress(AttributeError, RecursionError):
            return not self._form.runs_user_code and find_plain_test(self._form)(item)
        return False


def _check_durations(delay: float, keep: float) -> None:
    """Refuse what the nodes would report as a failure of their own."""
    if delay > MAX_SECONDS:
        raise InvalidParameters(
            f'invalid delay {delay!r}: pass at most {MAX_SECONDS:g} seconds. If this is a '
            'timestamp, subtract time.time()'
        )
    if not 0 <= keep <= MAX_DELAY:
        raise InvalidParameters(f'invalid keep {keep!r}: pass 0 to {MAX_DELAY:g} seconds')


def _check_members(union: Union) -> None:
    """Refuse records that look alike: a job that was put before the union has no tag."""
    members = union.tagged.values()
    if len({each.name for each in members}) < len(members):
        raise InvalidParameters(f'the members of {union.name} need different names: rename one')
    for each in members:
        if each.record and len(each.rivals) > 1:
            raise InvalidParameters(
                f'{", ".join(name for name, _ in each.rivals)} have the same required fields, so '
                'their jobs could be confused: give each of the newer classes a field such as '
                "`kind: Literal['mail'] = 'mail'`"
            )

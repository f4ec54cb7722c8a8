"""`Copier`: copies the values of one type as JSON, exactly or not at all.

State, arguments and results are sent between nodes as JSON. If a value changed on the way, the
nodes would differ. The `forms` of the annotation decide what fits, and never the `==` of a class.

A record is an object with fields, such as a dataclass. "JSON types" are what decoding JSON without
a type gives: dicts, lists, strings, numbers, booleans and None.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, Generic, TypeVar

from msgspec import UNSET, ValidationError, convert

from consensual.objects.codec.annotations import UnknownType, find_form
from consensual.objects.codec.forms import ENCODING_ERRORS, Form, Misfit, decode, encode, explain
from consensual.objects.codec.legacy import LegacyWriter
from consensual.objects.codec.marks import may_have_field_marks, may_have_nan, may_have_zone
from consensual.objects.codec.plain import find_plain_test
from consensual.objects.codec.rules import CURRENT, Rules
from consensual.objects.decimal_context import FindContext, run_in

T = TypeVar('T')


class Copier(Generic[T]):
    """Copies values of one type. All methods raise `ValueError` for what does not fit.

    type_, type: the annotation. Raises `TypeError` if JSON cannot represent its values exactly.
    name: what the values are, for error messages.
    context: returns the `decimal` context in which hooks run when a value is restored.
    is_state: the values are attributes, and not arguments or results.
    has_hooks: msgspec alone cannot restore a value: the type has hooks, or is not native.
    """

    def __init__(
        self, type_: Any, name: str, context: FindContext = lambda: None, *, is_state: bool = False
    ) -> None:
        self.name = name
        self._context, self._is_state = context, is_state
        try:
            self.form = form = type_ if isinstance(type_, Form) else find_form(type_)
            if form.is_native:
                _ = form.decode  # raise now, and not at the first value
        except (TypeError, NameError) as error:
            is_unknown = any(isinstance(each, UnknownType) for each in (error, error.__cause__))
            advice = '. Or give the object the methods snapshot() and restore()'
            raise TypeError(
                f'{name} cannot be replicated: {error}{advice if is_state and is_unknown else ""}'
            ) from error
        self.type = form.annotation if type_ is form else type_
        self.has_hooks = form.has_hooks or not form.is_native

    def __repr__(self) -> str:
        return f'{type(self).__name__}({self.name})'

    @cached_property
    def _legacy(self) -> LegacyWriter:
        return LegacyWriter(self.form, self.name, self.restore, is_state=self._is_state)

    @cached_property
    def _is_plain(self) -> Callable[[T], bool]:
        return find_plain_test(self.form)

    def encode_plain(self, value: T) -> bytes | None:
        """The fast path of writing: return the text of the form, or None; see `plain`."""
        try:
            return encode(value) if self._is_plain(value) else None
        except (AttributeError, *ENCODING_ERRORS):
            return None

    @cached_property
    def _is_nearly_plain(self) -> Callable[[T], bool]:
        return find_plain_test(self.form, takes_ints=True)

    def _encode_ints(self, value: T) -> bytes | None:
        """Like `encode_plain`, for an argument such as `delay=1`, which becomes 1.0."""
        try:
            return encode(self.form.decode(encode(value))) if self._is_nearly_plain(value) else None
        except (AttributeError, *ENCODING_ERRORS):
            return None

    def _adapt(self, rules: Rules) -> Rules:
        return rules if self._is_state else rules.for_calls

    def _explain(self, error: Exception) -> ValueError:
        return explain(self.name, error, is_state=self._is_state)

    def encode(self, value: T, rules: Rules = CURRENT, *, is_complete: bool = False) -> bytes:
        """Return a value as JSON text with all fields, the same for equal values in all processes.

        is_complete: a command has made the value, so the hooks of its classes cannot reject it.
        """
        if rules.is_legacy:
            return self._legacy.encode(value, is_complete=is_complete)
        text, has_code = self.encode_plain(value), self.form.has_code
        if text is None and not has_code:
            text = self._encode_ints(value)
        if text is not None and not has_code:
            return text
        writing = rules.for_calls if is_complete else rules.new
        text = text or self._write(value, writing)
        copy = self._read(text, writing)  # in the log, a text that cannot be read stops all nodes
        if self.form.needs_trial and self._write_again(copy, writing) != text:
            self._try_copy(value, rules.for_calls)  # without the changes of hooks
        return text

    def _write_again(self, copy: T, rules: Rules) -> bytes | None:
        try:
            return self._write(copy, rules)
        except ValueError:
            return None

    def write_result(self, value: T, rules: Rules) -> Any:
        """Return what a method has returned as JSON types. rules: such as `Rules.for_results`."""
        if rules.is_legacy:
            return decode(self._legacy.encode(value, is_complete=True))
        if not self.form.needs_trial and (text := self.encode_plain(value)) is not None:
            return decode(text)
        try:
            state = self.form.write(value, rules)
            encode(state)  # raises for a lone surrogate
        except ENCODING_ERRORS as error:
            raise self._explain(error) from error.__cause__
        if self.form.needs_trial:
            self._try_copy(value, rules.for_trials)
        return state

    def read_result(self, state: object) -> T:
        """Return the value of a result. Its command is applied, so hooks cannot reject it."""
        if not (self.has_hooks or self.form.has_marked_fields):
            try:
                value: T = convert(state, self.type, str_keys=True)
            except ValidationError:
                pass  # the form decides
            else:
                return value
        return self.restore(encode(state))

    def _try_copy(self, value: T, rules: Rules) -> None:
        """Raise `ValueError` if code of the user makes another value of the text."""
        text = self._write(value, rules)
        copy = self.restore(text, rules)
        if self._write(copy, rules) != text:
            raise ValueError(
                f'{self.name} is {value!r:.200}, but a copy would be {copy!r:.200}: a conversion '
                'or descriptor must return what was stored'
            )

    def describe(self, value: T, rules: Rules = CURRENT) -> bytes:
        """Like `encode`, for a value that was read from a text. It makes no trial copy."""
        if rules.is_legacy:
            return self._legacy.describe(value)
        return self._write(value, self._adapt(rules))

    def _write(self, value: T, rules: Rules) -> bytes:
        try:
            return self.encode_plain(value) or encode(self.form.write(value, rules))
        except ENCODING_ERRORS as error:
            raise self._explain(error) from error.__cause__

    def complete(self, text: str, rules: Rules = CURRENT) -> str:
        """Return a JSON text with all fields of its value, so that all nodes decode the same value.

        Otherwise, each node would fill in a default such as `default_factory=uuid4` for itself.
        What hooks change in the value counts, but they do not reject it.
        """
        if rules.is_legacy:
            return self._legacy.complete(text.encode()).decode()
        rules = self._adapt(rules)
        value = self.restore(text, rules.completing)
        try:
            return self._write(value, rules if self._is_state else rules.new).decode()
        except ValueError as error:
            # A factory may have made what only has the right text, such as a UUID for a `str`.
            with suppress(*ENCODING_ERRORS):
                if self.form.is_native and not (
                    self.form.has_marked_fields or may_have_zone(text.encode())
                ):
                    return self._write(self.restore(encode(value), rules), rules).decode()
            raise error from None

    def decode(self, text: str | bytes, rules: Rules = CURRENT) -> T:
        """Return the value of a new text. It must have no unknown fields, and pass all hooks."""
        data = text.encode() if isinstance(text, str) else bytes(text)
        value = self._read(data, rules.new)
        if rules.is_legacy and self.form.is_native and not self.form.has_hidden_defaults:
            self._legacy.check_new(data)
        return value

    def restore(self, text: str | bytes, rules: Rules = CURRENT) -> T:
        """Return a stored value as it was, whatever hooks say now; see `hooks`."""
        data = text.encode() if isinstance(text, str) else bytes(text)
        if not self.has_hooks:
            return self._read(data, self._adapt(rules))
        value: T = run_in(self._context(), partial(self._read, data), self._adapt(rules))
        return value

    def _read(self, text: bytes, rules: Rules) -> T:
        form = self.form
        value: T
        if form.is_native and (form.has_hooks or (rules.is_legacy and rules.may_lack_defaults)):
            with suppress(Exception):  # of a hook; the form reports the other errors again
                if (value := self._try_decoder(text, rules)) is not UNSET:
                    return value
        try:
            value = form.read(text, rules)
        except (Misfit, RecursionError) as error:
            raise self._explain(error) from error.__cause__
        return value

    def _try_decoder(self, text: bytes, rules: Rules) -> Any:
        """Return msgspec's value of a text if no hook has changed a field; otherwise `UNSET`."""
        form = self.form
        if form.has_hidden_defaults and rules.refuses_unknown_fields:
            return UNSET
        if rules.is_legacy and not rules.purpose.is_new:
            return self._legacy.try_decoder(text, rules)
        if (
            may_have_field_marks(text)
            or may_have_nan(text)
            or (rules.purpose.is_untyped and form.has_marked_fields)
        ):
            return UNSET
        value = form.decode(text)
        if not form.has_zones and not form.has_hidden_defaults and form.encode_again(value) == text:
            return value
        return value if self._write(value, rules) == text else UNSET

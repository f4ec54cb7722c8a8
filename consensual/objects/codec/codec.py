"""`Copier`: copies the values of one type as JSON, exactly or not at all.

State, arguments and results are sent between nodes as JSON. If a value changed on the way, the
nodes would differ. The `forms` of the annotation decide what fits, and never the `==` of a class.

A record is an object with fields, such as a dataclass. "JSON types" are what decoding JSON without
a type gives: dicts, lists, strings, numbers, booleans and None.
"""

from functools import cached_property
from typing import Any, Generic, TypeVar

from msgspec import ValidationError, convert

from consensual.objects.codec.annotations import UnknownType, find_form
from consensual.objects.codec.current import CurrentCopier
from consensual.objects.codec.forms import Form, encode
from consensual.objects.codec.legacy import LegacyCopier
from consensual.objects.codec.rules import CURRENT, Rules
from consensual.objects.decimal_context import FindContext

T = TypeVar('T')


class Copier(Generic[T]):
    """Copies values of one type. All methods raise `ValueError` for what does not fit.

    `CurrentCopier` does the work, or `LegacyCopier` under the rules of protocol versions 1 to 3.

    type_, type: the annotation. Raises `TypeError` if JSON cannot represent its values exactly.
    name: what the values are, for error messages.
    context: returns the `decimal` context in which hooks run when a value is restored.
    is_state: the values are attributes, and not arguments or results.
    has_hooks: msgspec alone cannot restore a value: the type has hooks, or is not native.
    encode_plain: the fast path of `encode` alone. It returns None unless the value is `plain`.
    """

    def __init__(
        self, type_: Any, name: str, context: FindContext = lambda: None, *, is_state: bool = False
    ) -> None:
        self.name = name
        self._context = context
        self._is_state = is_state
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
        self._current = CurrentCopier(form, name, context, is_state=is_state)
        self.has_hooks = self._current.has_hooks
        self.encode_plain = self._current.encode_plain

    def __repr__(self) -> str:
        return f'{type(self).__name__}({self.name})'

    def _copier_for(self, rules: Rules) -> CurrentCopier:
        return self._legacy if rules.is_legacy else self._current

    @cached_property
    def _legacy(self) -> LegacyCopier:
        return LegacyCopier(self.form, self.name, self._context, is_state=self._is_state)

    def encode(self, value: T, rules: Rules = CURRENT, *, is_complete: bool = False) -> bytes:
        """Return a value as JSON text with all fields, the same for equal values in all processes.

        is_complete: a command has made the value, so the hooks of its classes cannot reject it.
        """
        return self._copier_for(rules).encode(value, rules, is_complete=is_complete)

    def describe(self, value: T, rules: Rules = CURRENT) -> bytes:
        """Like `encode`, for a value that was read from a text. It makes no trial copy."""
        return self._copier_for(rules).describe(value, rules)

    def decode(self, text: str | bytes, rules: Rules = CURRENT) -> T:
        """Return the value of a new text. It must have no unknown fields, and pass all hooks."""
        data = text.encode() if isinstance(text, str) else bytes(text)
        value: T = self._copier_for(rules).decode(data, rules)
        return value

    def complete(self, text: str, rules: Rules = CURRENT) -> str:
        """Return a JSON text with all fields of its value, so that all nodes decode the same value.

        Otherwise, each node would fill in a default such as `default_factory=uuid4` for itself.
        What hooks change in the value counts, but they do not reject it.
        """
        return self._copier_for(rules).complete(text.encode(), rules).decode()

    def restore(self, text: str | bytes, rules: Rules = CURRENT) -> T:
        """Return a stored value as it was, whatever hooks say now; see `hooks`."""
        data = text.encode() if isinstance(text, str) else bytes(text)
        value: T = self._copier_for(rules).restore(data, rules)
        return value

    def write_result(self, value: T, rules: Rules) -> Any:
        """Return what a method has returned as JSON types. rules: such as `Rules.for_results`."""
        return self._copier_for(rules).write_result(value, rules)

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

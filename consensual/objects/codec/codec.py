"""Copies values as JSON, and makes sure that no copy differs from its original.

State, arguments and results are sent between nodes as JSON. If a value changed on the way, the
nodes would differ. So each value is compared with its copy. msgspec makes the copies if it can;
otherwise the `forms` of the annotation do.

A record is an object with fields, such as a dataclass. "JSON types" are what decoding JSON without
a type gives: dicts, lists, strings, numbers, booleans and None.
"""

from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from heapq import merge
from itertools import islice, repeat
from math import isfinite
from typing import Any, Generic, TypeVar

import msgspec
from msgspec import inspect

from consensual.objects.codec.annotations import UnknownType, find_form
from consensual.objects.codec.canonical import (
    SCALARS,
    can_lack_defaults,
    describe_state,
    fill_in_defaults,
    fill_in_own_defaults,
)
from consensual.objects.codec.chunks import divide, find_divisible, has_fields, read_fields
from consensual.objects.codec.comparison import Comparison, has_exact_default, is_small
from consensual.objects.codec.exact_types import ExactTypes
from consensual.objects.codec.forms import (
    Collection,
    Converted,
    Form,
    Json,
    Leaf,
    Mapping,
    Misfit,
    Pairs,
    Rules,
    special_number,
    step_to,
)
from consensual.objects.codec.inspection import attributes_of
from consensual.objects.codec.records import Record
from consensual.objects.decimal_context import FindContext, run_in
from consensual.raft import RELEASE
from consensual.raft.chunks import (
    SIZE,
    STEP,
    Batches,
    Deferred,
    Divided,
    LargeItem,
    SortedBatches,
    decode_part,
    join,
)
from consensual.raft.schema.downgrade import encode_sorted

__all__ = ['Comparison', 'Copier', 'attributes_of']

T = TypeVar('T')

LEVELS = 8
"""A large value is taken apart down to this level. A deeper tree would need too much recursion."""

RUN_SIZE = 2048
"""Items of a large set that are sorted at once."""

_ERRORS = TypeError, ValueError, OverflowError, RecursionError
_encode = msgspec.json.Encoder().encode


class Copier(Generic[T]):
    """Copies values of one type.

    type_, type: the annotation. Raises `TypeError` if JSON cannot represent its values exactly.
    name: what the values are, for error messages.
    level: the depth of nesting, if the values are parts of a large value; see `LEVELS`.
    context: returns the `decimal` context in which hooks run when a value is restored.
    is_state: the values are attributes, in which an int stays an int in the place of a float. Not
        in protocol versions 1 and 2: a node of such a release would read a float.

    decode(text): returns a new value, which the hooks of its classes check; see `records`. Raises
        `ValueError` if the text does not fit to the type, or has a field that its class does not
        have. Raises the errors of hooks.
    has_hooks: msgspec alone cannot restore a value: the type has a class with hooks, or is not
        native; see `forms`.
    is_plain: the encoder's own text is that of `describe`: it has all fields, and no sets.

    Several methods take `protocol`, the protocol version of a text. In version 1, a text can lack
    defaults, and what hooks change in its value counts. Version 0 is for the initial state of this
    process: like version 1, but it keeps numbers as version 3 does.
    """

    def __init__(
        self,
        type_: Any,
        name: str,
        level: int = 0,
        context: FindContext = lambda: None,
        *,
        is_state: bool = False,
    ) -> None:
        self.name = name
        self._level, self._context, self._is_state = level, context, is_state
        try:
            self._form = form = type_ if isinstance(type_, Form) else find_form(type_)
            self._decode: Callable[[str | bytes], T] = (
                form.decode if form.is_native else self._decode_by_form
            )
        except (TypeError, NameError) as error:
            is_unknown = any(isinstance(each, UnknownType) for each in (error, error.__cause__))
            advice = '. Or give the object the methods snapshot() and restore()'
            raise TypeError(
                f'{name} cannot be replicated: {error}{advice if is_state and is_unknown else ""}'
            ) from error
        self.type = form.annotation if type_ is form else type_
        self._is_native = form.is_native
        self._omitting = [each for each in form.tree if each.omits_defaults]
        self._can_lack_defaults = form.is_native and can_lack_defaults(form.tree)
        self.is_plain = form.is_native and not (
            form.has_sets or self._omitting or self._can_lack_defaults
        )
        self.has_hooks = form.has_hooks or not form.is_native
        self._is_simple = not (self.has_hooks or is_state)  # msgspec alone restores it
        self.decode = self._decode_all if form.is_native and form.has_records else self._decode
        if form.has_hidden_defaults:
            self.decode = self._decode_by_form

    def __repr__(self) -> str:
        return f'Copier({self.name})'

    def encode(self, value: T, *, is_complete: bool = False) -> bytes:
        """Return a value as JSON text. Raises `ValueError` if its copy is not equal to it.

        is_complete: return the text of `describe`, the same for equal values in all processes.
        """
        if not self._is_native:
            return self._encode_by_form(value, is_complete=is_complete)
        try:
            text, copy = self._copy(value, self.restore if is_complete else self._decode)
            if copy != value or (type(copy) is not type(value) and type(value) not in SCALARS):
                raise self._inequality(value, copy)
        except ValueError as error:
            # Snapshots store the error of a result as its outcome, so its text must not change.
            is_new = any(isinstance(it, Json) and not it.is_titled for it in self._form.tree)
            if is_complete and not is_new:
                raise
            if not is_complete and isinstance(error.__cause__, TypeError):
                return self._encode_by_form(value, is_complete=False)  # for a subclass of float
            self._find_misfit(value, Rules())
            raise
        return self.describe(value) if is_complete and not self.is_plain else text

    def _encode_by_form(self, value: T, *, is_complete: bool) -> bytes:
        text = self._write(value, Rules())
        copy = self.restore(text) if is_complete else self._decode(text)
        if self._write(copy, Rules()) != text:
            raise self._inequality(value, copy)
        if is_complete and self._form.has_floats:
            # msgspec writes an int as it is, and another version of the type may be native.
            return self._write(value, Rules(keeps_numbers=True))
        return text

    def _inequality(self, value: T, copy: T) -> ValueError:
        if number := _find_special_number(value):
            return ValueError(self.name + special_number(number))
        return ValueError(
            f'{self.name} is {value!r:.200}, but a copy would be {copy!r:.200}: use only types '
            'that JSON can represent, and classes whose objects are equal to their copies'
        )

    def complete(self, text: str) -> str:
        """Return a JSON text with all fields of its value, so that all nodes decode the same value.

        Otherwise, each node would fill in a default such as `default_factory=uuid4` for itself.

        Raises `ValueError` if the text does not fit to the type. Hooks do not reject it.
        """
        value = self.restore(text, 0)
        if self._can_lack_defaults:
            fill_in_defaults(value)
        if self._is_native and _encode(value) == text.encode() and not self._omitting:
            return text  # the order of its sets does not matter
        complete = self.describe(value)
        try:
            # With `price: float = 0`, the default becomes 0.0, as if the caller had passed it.
            return self.describe(self.restore(complete)).decode()
        except ValueError:  # a default such as None does not fit to the type, so leave it out
            if not self._is_native or self.describe(self.restore(text, 0)) != complete:
                raise
            return text

    def describe(self, value: T) -> bytes:
        """Return a value as JSON text with all fields, the same for equal values."""
        if not self._is_native:
            return self._write(value, Rules(keeps_numbers=self._is_state))
        if self._can_lack_defaults:
            fill_in_defaults(value, as_they_are=self._is_state)
        text = _encode(value)
        if self._form.has_sets or self._omitting:
            return _encode(describe_state(value, msgspec.json.decode(text)))
        return text

    def restore(self, text: str | bytes, protocol: int = RELEASE) -> T:
        """Return a stored value as it was, whatever hooks say now; see `records`.

        Raises `ValueError` if the text does not fit to the type. In protocol version 1, also if it
        has a field that its class does not have: later versions compare the schemas instead.
        """
        if self._is_simple or not (self.has_hooks or self._rules(protocol).keeps_numbers):
            return self.decode(text) if protocol <= 1 else self._decode(text)
        data = text.encode() if isinstance(text, str) else bytes(text)
        value: T = run_in(self._context(), partial(self._restore, data), self._rules(protocol))
        return value

    def _rules(self, protocol: int) -> Rules:
        return Rules(protocol or 1, self._is_state and protocol not in (1, 2))

    def _restore(self, text: bytes, rules: Rules) -> T:
        form = self._form
        if self._is_native and (form.has_hooks or rules.protocol == 1):
            with suppress(Exception):  # of a hook; the form reports the other errors again
                if rules.protocol == 1 and not (rules.keeps_numbers and form.has_floats):
                    return self.decode(text)
                value = self._decode(text)
                own = form.encode_again(value) if rules.keeps_numbers else _encode(value)
                # The order of a set must not decide this, because it differs between nodes.
                if own == text or (not self.is_plain and _describes(value, own, text)):
                    return value
        with self._naming_places():
            built: T = form.read(text, rules)
        return built

    def _decode_by_form(self, text: str | bytes) -> T:
        with self._naming_places():
            data = text.encode() if isinstance(text, str) else text
            value: T = self._form.read(data, Rules(is_new=True))
        return value

    def _write(self, value: T, rules: Rules) -> bytes:
        with self._naming_places():
            state = self._form.write(value, rules)
        try:
            return _encode(state)
        except _ERRORS as error:  # such as a lone surrogate
            raise ValueError(f'{self.name}: {error}') from error

    def _find_misfit(self, value: T, rules: Rules, place: str = '', start: int = 0) -> None:
        """Raise `ValueError` with the place of a part that does not fit, if there is one."""
        with self._naming_places(place, start), suppress(RecursionError):
            self._form.write(value, rules)

    @contextmanager
    def _naming_places(self, place: str = '', start: int = 0) -> Iterator[None]:
        """Turn a `Misfit` into an error with the name of the value.

        place, start: where the value is, if it is a chunk: its collection, and its first index.
        """
        try:
            yield
        except Misfit as error:
            if error.steps and isinstance(error.steps[0], int):
                error.steps[0] += start
            place += error.place
            if place.startswith('.') and not self._is_state:  # 'arguments of Shop.add: order.id'
                place = f': {place[1:]}'
            raise ValueError(self.name + place + error.reason) from error.__cause__
        except RecursionError as error:
            raise ValueError(f'{self.name} is nested too deeply') from error

    def view(self, value: T, comparison: Comparison, protocol: int = 1, place: str = '') -> Any:
        """Return a value as JSON types, the same for equal values in all processes.

        A large value is returned as one of the lazy classes of `raft.chunks`.

        place: where the value is in its attribute, for error messages.

        Raises `ValueError` if a copy could behave differently; for a large value, when it is read.
        """
        is_large, form = not is_small(value), self._divisible
        is_divisible = form is not None and type(value) is form.cls
        if is_divisible and (
            parts := self._view_parts(value, is_large, comparison, protocol, place)
        ):
            return parts

        def view() -> Any:
            state = self._view_chunk(value, comparison.check, protocol, place)
            return msgspec.json.decode(state) if isinstance(state, bytes) else state

        return Deferred(view) if is_large else view()

    def _view_parts(
        self, value: Any, is_large: bool, comparison: Comparison, protocol: int, place: str
    ) -> Any:
        """Return the view of a value that is taken apart; None if it is to be copied as a whole."""
        match form := self._divisible:
            case Collection() if form.allows_length(len(value)):  # its chunks do not show that
                if form.cls in (set, frozenset):
                    texts = self._view_set(value, comparison, protocol, place)
                    return SortedBatches(texts, is_dict=False) if is_large else None
                if is_large or len(value) > SIZE:
                    chunks = self._view_chunks(value, comparison, protocol, place)
                    return Batches(chunks, is_dict=isinstance(form, Mapping))
            case Converted() if is_large and self._inner and form.conversion.in_steps:
                comparison.check_owners(self.name, [value])
                with self._naming_places(place):
                    comparison.keep(stored := form.dump(value))
                return self._inner[form.stored].view(stored, comparison, protocol, place)
            case Record() if is_large and self._inner:
                is_kept = self._rules(protocol).keeps_numbers or not self._is_native
                if protocol > 1 or is_kept:
                    fill_in_own_defaults(value, as_they_are=is_kept)
                if fields := read_fields(form, value):
                    comparison.check_owners(self.name, [value])
                    return Divided(
                        (
                            key,
                            self._inner[it.type].view(
                                fields[key], comparison, protocol, f'{place}.{it.name}'
                            ),
                        )
                        for key, it in form.fields.items()
                    )
        return None

    @cached_property
    def _divisible(self) -> Form | None:
        return find_divisible(self._form)

    @cached_property
    def _exact_types(self) -> dict[bool, ExactTypes]:
        """By `Rules.keeps_numbers`."""
        info = inspect.type_info(self.type)
        return {keeps: ExactTypes(info, keeps_numbers=keeps) for keeps in (False, True)}

    @cached_property
    def _inner(self) -> dict[Form, 'Copier[Any]']:
        """The copiers for the parts of `_divisible`; none below `LEVELS`."""
        forms = self._divisible.parts if self._divisible and self._level < LEVELS else ()
        return {
            each: Copier(each, self.name, self._level + 1, self._context, is_state=self._is_state)
            for each in forms
        }

    def _view_chunks(
        self, value: Any, comparison: Comparison, protocol: int, place: str
    ) -> Iterator[bytes | LargeItem]:
        comparison.check_owners(self.name, [value])
        keeps_numbers, end = self._rules(protocol).keeps_numbers, 0
        survey = [self._exact_types[keeps_numbers].find_objects] if self._is_native else []
        for chunk, is_large, objects in divide(value, *survey):
            start, end = end, end + len(chunk)
            if objects is not None and (text := self._encode_exact(chunk, protocol)):
                for values in objects[1:]:  # the chunk itself is not in the state
                    comparison.check_owners(self.name, values)
                yield text
            elif is_large and self._inner:
                yield self._view_large_item(chunk, comparison, protocol, place, start)
            else:
                state = self._view_chunk(chunk, comparison.check_chunk, protocol, place, start)
                yield state if isinstance(state, bytes) else _encode(state)

    def _view_large_item(
        self, chunk: Any, comparison: Comparison, protocol: int, place: str, start: int
    ) -> LargeItem:
        form: Any = self._divisible
        ((key, item),) = chunk.items() if form.cls is dict else enumerate(chunk, start)
        view = self._inner[form.item].view(item, comparison, protocol, place + step_to(key))
        if isinstance(form, Pairs):
            first = join(self._inner[form.key].view(key, comparison, protocol, place))
            return LargeItem(b'', Batches([_encode([first]), LargeItem(b'', view)], is_dict=False))
        if not isinstance(form, Mapping):
            return LargeItem(b'', view)
        with self._naming_places(place):
            name = form.write_key(key, Rules(is_exact=True))
        Comparison().check(self.name, key, *form.split(_encode({name: None})))
        return LargeItem(_encode(name) + b':', view)

    def _view_set(
        self, value: Any, comparison: Comparison, protocol: int, place: str
    ) -> Iterator[bytes]:
        """Yield the chunks of a large set, in the order of `describe_state`: a merge sort."""
        comparison.check_owners(self.name, [value])
        items, runs, are_strings = iter(value), list[list[Any]](), True
        while batch := [*islice(items, RUN_SIZE)]:
            runs.append([])
            for chunk, _, _ in divide(batch):
                part = type(value)(chunk)
                runs[-1] += self._view_chunk(part, comparison.check_chunk, protocol, place)
                yield STEP
            are_strings = are_strings and {*map(type, runs[-1])} == {str}
        key = None if are_strings else encode_sorted if protocol > 1 else _encode
        for run in runs:
            run.sort(key=key, reverse=True)
            yield STEP
        # Take the items out of the runs, or they would all be freed in the last step.
        merged = merge(*(map(list.pop, repeat(run, len(run))) for run in runs), key=key)
        while batch := [*islice(merged, SIZE)]:
            yield from (_encode(chunk) for chunk, _, _ in divide(batch))

    def _encode_exact(self, value: Any, protocol: int) -> bytes:
        """Return the text of a value that has exact types; b'' to let `_view_chunk` say why not."""
        try:
            text = _encode(value)
        except _ERRORS:  # such as a lone surrogate
            return b''
        if not self._form.has_sets:
            return text
        return _encode(describe_state(value, msgspec.json.decode(text), is_complete=protocol > 1))

    def _view_chunk(
        self,
        value: Any,
        check: Callable[[str, Any, Any], None],
        protocol: int,
        place: str,
        start: int = 0,
    ) -> Any:
        """Return a value as JSON text, or as JSON types."""
        rules = self._rules(protocol)
        try:
            if self._is_native:
                return self._view_natively(value, check, protocol)
            text = self._write(value, rules)
            check(self.name, value, self.restore(text, protocol))
            return msgspec.json.decode(text)
        except ValueError:
            self._find_misfit(value, rules._replace(is_exact=True), place, start)
            raise

    def _view_natively(
        self, value: Any, check: Callable[[str, Any, Any], None], protocol: int
    ) -> Any:
        is_complete, keeps_numbers = protocol > 1, self._rules(protocol).keeps_numbers
        if (is_complete or keeps_numbers) and self._can_lack_defaults:
            fill_in_defaults(value, as_they_are=keeps_numbers)
        is_restored = self.has_hooks or keeps_numbers
        decode = partial(self.restore, protocol=protocol) if is_restored else self._decode
        text, copy = self._copy(value, decode)
        check(self.name, value, copy)
        if not (self._form.has_sets or self._has_raw or (is_complete and self._omitting)):
            return text
        # This also removes the line breaks from a `Raw`, which would end a line of the snapshot.
        state = describe_state(
            value,
            msgspec.json.decode(text),
            is_complete=is_complete,
            may_add=lambda *field: keeps_numbers or self._has_exact_default(*field),
        )
        # The snapshot gets this state, and not the text that was checked. For most types, they
        # differ only in the order of sets, which the decoder ignores.
        if is_complete and (self._omitting or self.has_hooks):
            Comparison().check(self.name, value, self._copy(state, decode)[1])
        return state

    @cached_property
    def _has_raw(self) -> bool:
        leaves = (each for each in self._form.tree if isinstance(each, Leaf))
        return any(isinstance(each.info, inspect.RawType) for each in leaves)

    def _has_exact_default(self, struct: Any, name: str) -> bool:
        types = (each.annotation for each in self._omitting if each.cls is struct)
        return all(has_exact_default(each, name) for each in types)

    def restore_in_steps(self, state: Any, protocol: int) -> Generator[None, None, Any]:
        """Return the value of a state, in short steps. Raises `ValueError` like `restore`.

        state: JSON types, `Batches` or `Divided`.
        """
        if isinstance(state, Deferred):
            state = state.make()
        is_dict = state.is_dict if isinstance(state, Batches) else isinstance(state, dict)
        match form := None if is_small(state) else self._divisible:
            case Collection() if isinstance(state, Batches | dict | list) and (
                is_dict == isinstance(form, Mapping)
            ):
                return (yield from self._restore_items(form, state, protocol))
            case Converted() if self._inner:
                stored = yield from self._inner[form.stored].restore_in_steps(state, protocol)
                with self._naming_places():
                    return run_in(self._context(), form.load, stored)
            case Record() if self._inner and has_fields(form, state):
                fields = {}
                for key, item in state.items():
                    field = form.fields[key]
                    steps = self._inner[field.type].restore_in_steps(item, protocol)
                    fields[field.name] = yield from steps
                return form.make(fields, self._rules(protocol))
        value = self.restore(_encode(join(state)), protocol)
        yield
        return value

    def _restore_items(self, form: Any, state: Any, protocol: int) -> Generator[None, None, Any]:
        decode: Any = partial(self.restore, protocol=protocol)
        value: Any = {dict: dict, set: set, frozenset: set}.get(form.cls, list)()
        add = value.extend if isinstance(value, list) else value.update
        if isinstance(state, Batches):
            for text in (each for each in state.texts if each is not STEP):
                add(decode(text if isinstance(text, bytes) else _encode(decode_part(text))))
                yield
        else:
            for chunk, is_large, _ in divide(state):
                if is_large and self._inner:
                    add((yield from self._restore_large_item(form, chunk, protocol)))
                else:
                    add(
                        decode(_encode(Divided(chunk).join() if isinstance(chunk, dict) else chunk))
                    )
                    yield
        return value if type(value) is form.cls else form.cls(value)

    def _restore_large_item(
        self, form: Any, chunk: Any, protocol: int
    ) -> Generator[None, None, Any]:
        """Return the value of a chunk with one item, as a list or a dict."""
        restore = partial(self._inner[form.item].restore_in_steps, protocol=protocol)
        if isinstance(form, Pairs):
            ((first, item),) = chunk
            key = self._inner[form.key].restore(_encode(first), protocol)
        elif isinstance(form, Mapping):
            (key,), (item,) = form.split(_encode(dict.fromkeys(chunk))), chunk.values()
        else:
            return [(yield from restore(chunk[0]))]
        return {key: (yield from restore(item))}

    def _copy(self, value: T, decode: Callable[[bytes], T]) -> tuple[bytes, T]:
        try:
            text = _encode(value)
            return text, decode(text)
        except _ERRORS as error:
            if number := _find_special_number(value):
                raise ValueError(self.name + special_number(number)) from error
            if isinstance(error, ValueError) and str(error).startswith(self.name):
                raise  # `restore` has named it
            raise ValueError(f'{self.name}: {error}') from error

    def _decode_all(self, text: str | bytes) -> T:
        """Return the value of a text. Raises `ValueError` for a field that a class does not have.

        The decoder alone would drop it, for example after the field was renamed in the application.
        """
        value = self._decode(text)
        again = _encode(value)
        if again != (text.encode() if isinstance(text, str) else text):  # defaults were added?
            lost = {*_paths(msgspec.json.decode(text))} - {*_paths(msgspec.json.decode(again))}
            if lost:
                raise ValueError(
                    f'{self.name}: the field {".".join(min(lost))} is stored, but missing in this '
                    'version: keep it in its class, also if it is not used any more'
                )
        return value


def _describes(value: Any, own: bytes, text: str | bytes) -> bool:
    """Return whether a text has the normal form of `own`, the encoder's text for the value."""
    try:
        first, second = (describe_state(value, msgspec.json.decode(each)) for each in (own, text))
    except (AttributeError, TypeError, ValueError):  # the text has another structure
        return False
    return _encode(first) == _encode(second)


def _find_special_number(value: Any) -> float | None:
    """Return an infinite number or NaN in a value that cannot be copied, or None."""
    with suppress(*_ERRORS):
        parts = [msgspec.to_builtins(value, str_keys=True)]
        for part in parts:  # it grows meanwhile
            if isinstance(part, float) and not isfinite(part):
                return part
            if isinstance(part, dict | list | tuple | set | frozenset):
                parts += part.values() if isinstance(part, dict) else part
    return None


def _paths(value: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """Yield the keys of a JSON value, each with those above it. Positions in lists are left out."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield (*path, key)
            yield from _paths(item, (*path, key))
    elif isinstance(value, list):
        for item in value:
            yield from _paths(item, path)

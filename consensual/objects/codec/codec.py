"""Copies values as JSON, and makes sure that no copy differs from its original.

State, arguments and results are sent between nodes as JSON. If a value changed on the way, the
nodes would differ. So only types are allowed whose values JSON can represent exactly, and each
value is compared with its copy.

A record is an object with fields, such as a dataclass. "JSON types" are what decoding JSON without
a type gives: dicts, lists, strings, numbers, booleans and None.
"""

from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from functools import cached_property, partial
from heapq import merge
from itertools import islice, repeat
from math import isfinite
from typing import Any, Generic, TypeVar

import msgspec
from msgspec import inspect

from consensual.objects.codec.canonical import (
    SCALARS,
    can_lack_defaults,
    describe_state,
    fill_in_defaults,
)
from consensual.objects.codec.chunks import Layout, divide, find_layout
from consensual.objects.codec.comparison import (
    Comparison,
    has_exact_default,
    is_small,
    special_number_error,
)
from consensual.objects.codec.exact_types import ExactTypes
from consensual.objects.codec.inspection import attributes_of, class_of, walk
from consensual.objects.codec.replicable_types import find_problem, ignores_fields, omits_defaults
from consensual.objects.codec.restoring import SETS, find_builder, has_floats, has_hooks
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

_encode = msgspec.json.Encoder().encode


class Copier(Generic[T]):
    """Copies values of one type.

    type_, type: the annotation. Raises `TypeError` if JSON cannot represent its values exactly.
    name: what the values are, for error messages.
    level: the depth of nesting, if the values are parts of a large value; see `LEVELS`.
    context: returns the `decimal` context in which hooks run when a value is restored.
    is_state: the values are attributes, in which an int stays an int in the place of a float.

    decode(text): returns a new value, which the hooks of its classes check; see `restoring`. Raises
        `ValueError` if the text does not fit to the type, or has a field that its class does not
        have. Raises the errors of hooks.
    has_hooks: the type contains a class with hooks.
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
        self._is_state = is_state
        self.type = type_
        self.name = name
        self._level = level
        self._context = context
        try:
            info = inspect.type_info(type_)
            types = [*walk(info, set())]
            self._decode: Callable[[str | bytes], T] = msgspec.json.Decoder(type_).decode
        except (TypeError, NameError) as error:
            raise TypeError(f'{name} cannot be replicated: {error}') from error
        # Earlier releases accepted `Any` in a type with a title or description, so skip such types.
        checked = walk(info, set(), skips_metadata=True)
        if problem := next(filter(None, map(find_problem, checked)), ''):
            raise TypeError(f'{name} cannot be replicated: {problem}')
        self._has_sets = any(isinstance(each, SETS) for each in types)
        self._has_raw = any(isinstance(each, inspect.RawType) for each in types)
        self._omitting = [each for each in types if omits_defaults(each)]
        self._omits_defaults = bool(self._omitting)
        self._can_lack_defaults = can_lack_defaults(types)
        self.is_plain = not (self._has_sets or self._omits_defaults or self._can_lack_defaults)
        self.has_hooks = has_hooks(type_)
        self._ignores_fields = any(map(ignores_fields, types))
        self.decode = self._decode_all if self._ignores_fields else self._decode

    def __repr__(self) -> str:
        return f'Copier({self.name})'

    def encode(self, value: T, *, is_complete: bool = False) -> bytes:
        """Return a value as JSON text. Raises `ValueError` if its copy is not equal to it.

        is_complete: return the text of `describe`, the same for equal values in all processes.
        """
        text, copy = self._copy(value, self.restore if is_complete else self._decode)
        if copy != value or (type(copy) is not type(value) and type(value) not in SCALARS):
            if number := _find_special_number(value):
                raise special_number_error(self.name, number)
            raise ValueError(
                f'{self.name} is {value!r:.200}, but a copy would be {copy!r:.200}: use only types '
                'that JSON can represent, and classes whose objects are equal to their copies'
            )
        return self.describe(value) if is_complete and not self.is_plain else text

    def complete(self, text: str) -> str:
        """Return a JSON text with all fields of its value, so that all nodes decode the same value.

        Otherwise, each node would fill in a default such as `default_factory=uuid4` for itself.

        Raises `ValueError` if the text does not fit to the type. Hooks do not reject it.
        """
        value = self.restore(text, 0)
        if self._can_lack_defaults:
            fill_in_defaults(value)
        if _encode(value) == text.encode() and not self._omits_defaults:
            return text  # the order of its sets does not matter
        complete = self.describe(value)
        try:
            # With `price: float = 0`, the default becomes 0.0, as if the caller had passed it.
            return self.describe(self.restore(complete)).decode()
        except ValueError:  # a default such as None does not fit to the type, so leave it out
            if self.describe(self.restore(text, 0)) != complete:
                raise
            return text

    def describe(self, value: T) -> bytes:
        """Return a value as JSON text with all fields, the same for equal values."""
        if self._can_lack_defaults:
            fill_in_defaults(value)
        text = _encode(value)
        if self._has_sets or self._omits_defaults:
            return _encode(describe_state(value, msgspec.json.decode(text)))
        return text

    def restore(self, text: str | bytes, protocol: int = RELEASE) -> T:
        """Return a stored value as it was, whatever hooks say now; see `restoring`.

        Raises `ValueError` if the text does not fit to the type. In protocol version 1, also if it
        has a field that its class does not have: later versions compare the schemas instead.
        """
        if self._keeps_numbers(protocol):
            with suppress(Exception):
                if _encode(found := self._decode(text)) == text:
                    return found
            build = find_builder(self.type, protocol, True)
            kept: T = run_in(self._context(), build, text)
            if protocol == 0 and self._ignores_fields:
                self._check_fields(kept, text)
            return kept
        protocol = protocol or 1
        if not self.has_hooks:
            return self.decode(text) if protocol == 1 else self._decode(text)
        value: T = run_in(self._context(), partial(self._restore_with_hooks, text), protocol)
        return value

    def _keeps_numbers(self, protocol: int) -> bool:
        return self._is_state and protocol not in (1, 2) and has_floats(self.type)

    def _restore_with_hooks(self, text: str | bytes, protocol: int) -> T:
        with suppress(Exception):  # of a hook; the builder reports the other errors again
            if protocol == 1:
                return self.decode(text)
            value, data = self._decode(text), text.encode() if isinstance(text, str) else text
            own = _encode(value)
            # The order of a set must not decide this, because it differs between nodes.
            if own == data or (not self.is_plain and _describes(value, own, data)):
                return value
        built: T = find_builder(self.type, protocol)(text)
        if protocol == 1 and self._ignores_fields:
            self._check_fields(built, text)
        return built

    def view(self, value: T, comparison: Comparison, protocol: int = 1) -> Any:
        """Return a value as JSON types, the same for equal values in all processes.

        A large value is returned as one of the lazy classes of `raft.chunks`.

        Raises `ValueError` if a copy could behave differently; for a large value, when it is read.
        """
        is_large = not is_small(value)
        if type(value) in (dict, list, tuple) and (is_large or len(value) > SIZE):  # type: ignore[arg-type]
            if self._layout.can_divide(value):
                chunks = self._view_chunks(value, comparison, protocol)
                return Batches(chunks, is_dict=isinstance(value, dict))
        elif is_large and isinstance(value, set | frozenset) and self._layout.can_divide(value):
            return SortedBatches(self._view_set(value, comparison, protocol), is_dict=False)
        elif (
            is_large
            and self._inner
            and (fields := self._layout.read_fields(value, is_complete=protocol > 1))
        ):
            comparison.check_owners(self.name, [value])
            return Divided(
                (key, self._inner[key].view(item, comparison, protocol))
                for key, item in fields.items()
            )

        def view() -> Any:
            state = self._view_chunk(value, comparison.check, protocol)
            return msgspec.json.decode(state) if isinstance(state, bytes) else state

        return Deferred(view) if is_large else view()

    @cached_property
    def _layout(self) -> Layout:
        return find_layout(self.type)

    @cached_property
    def _exact_types(self) -> ExactTypes:
        return ExactTypes(inspect.type_info(self.type))

    @cached_property
    def _inner(self) -> dict[str, 'Copier[Any]']:
        """The copiers for `Layout.types`; none if the parts cannot be copied on their own."""
        types = self._layout.types if self._level < LEVELS else {}
        try:
            return {
                key: Copier(
                    type_, self.name, self._level + 1, self._context, is_state=self._is_state
                )
                for key, type_ in types.items()
            }
        except TypeError:  # an annotation cannot be evaluated, or it has `Any`
            return {}

    def _view_chunks(
        self, value: Any, comparison: Comparison, protocol: int
    ) -> Iterator[bytes | LargeItem]:
        comparison.check_owners(self.name, [value])
        for chunk, is_large, objects in divide(value, self._exact_types.find_objects):
            if objects is not None and (text := self._encode_exact(chunk, protocol)):
                for values in objects[1:]:  # the chunk itself is not in the state
                    comparison.check_owners(self.name, values)
                yield text
                continue
            if not is_large or not self._inner:
                state = self._view_chunk(chunk, comparison.check_chunk, protocol)
                yield state if isinstance(state, bytes) else _encode(state)
                continue
            key = b''
            if isinstance(chunk, dict):  # cut `"key":` out of the text `{"key":null}`
                keys = join(self._inner['keys'].view(dict.fromkeys(chunk), Comparison()))
                key = _encode(keys).removeprefix(b'{').removesuffix(b'null}')
            (item,) = chunk.values() if isinstance(chunk, dict) else chunk
            yield LargeItem(key, self._inner['item'].view(item, comparison, protocol))

    def _view_set(self, value: Any, comparison: Comparison, protocol: int) -> Iterator[bytes]:
        """Yield the chunks of a large set, in the order of `describe_state`: a merge sort."""
        comparison.check_owners(self.name, [value])
        items, runs, are_strings = iter(value), list[list[Any]](), True
        while batch := [*islice(items, RUN_SIZE)]:
            runs.append([])
            for chunk, _, _ in divide(batch):
                runs[-1] += self._view_chunk(type(value)(chunk), comparison.check_chunk, protocol)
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
        except (TypeError, ValueError, OverflowError, RecursionError):  # such as a lone surrogate
            return b''
        if not self._has_sets:
            return text
        return _encode(describe_state(value, msgspec.json.decode(text), is_complete=protocol > 1))

    def _view_chunk(self, value: Any, check: Callable[[str, Any, Any], None], protocol: int) -> Any:
        """Return a value as JSON text, or as JSON types."""
        is_complete = protocol > 1
        if is_complete and self._can_lack_defaults:
            fill_in_defaults(value)
        decode = (
            partial(self.restore, protocol=protocol)
            if self.has_hooks or self._keeps_numbers(protocol)
            else self._decode
        )
        text, copy = self._copy(value, decode)
        check(self.name, value, copy)
        if not (self._has_sets or self._has_raw or (is_complete and self._omits_defaults)):
            return text
        # This also removes the line breaks from a `Raw`, which would end a line of the snapshot.
        state = describe_state(
            value,
            msgspec.json.decode(text),
            is_complete=is_complete,
            may_add=self._has_exact_default,
        )
        # The snapshot gets this state, and not the text that was checked. For most types, they
        # differ only in the order of sets, which the decoder ignores.
        if is_complete and (self._omits_defaults or self.has_hooks):
            Comparison().check(self.name, value, self._copy(state, decode)[1])
        return state

    def _has_exact_default(self, struct: Any, name: str) -> bool:
        types = (each.cls for each in self._omitting if class_of(each) is struct)
        return all(has_exact_default(each, name) for each in types)

    def restore_in_steps(self, state: Any, protocol: int) -> Generator[None, None, Any]:
        """Return the value of a state, in short steps. Raises `ValueError` like `restore`.

        state: JSON types, `Batches` or `Divided`.
        """
        decode = partial(self.restore, protocol=protocol)
        if isinstance(state, Deferred):
            state = state.make()
        if not is_small(state):
            layout = self._layout
            if layout.has_items(state):
                return (yield from self._restore_items(state, decode, protocol))
            if layout.has_keys(state) and self._inner:
                fields = {}
                for key, item in state.items():
                    steps = self._inner[key].restore_in_steps(item, protocol)
                    fields[layout.names[key]] = yield from steps
                return layout.make_record(fields)
        value = decode(_encode(join(state)))
        yield
        return value

    def _restore_items(
        self, state: Any, decode: Callable[[bytes], Any], protocol: int
    ) -> Generator[None, None, Any]:
        kind = self._layout.kind
        value: Any = {dict: dict, set: set, frozenset: set}.get(kind, list)()
        add = value.extend if isinstance(value, list) else value.update
        if isinstance(state, Batches):
            for text in (each for each in state.texts if each is not STEP):
                add(decode(text if isinstance(text, bytes) else _encode(decode_part(text))))
                yield
        else:
            for chunk, is_large, _ in divide(state):
                if not is_large or not self._inner:
                    add(decode(_encode(Divided(chunk).join() if kind is dict else chunk)))
                    yield
                    continue
                (item,) = chunk.values() if kind is dict else chunk
                item = yield from self._inner['item'].restore_in_steps(item, protocol)
                if kind is dict:
                    (key,) = self._inner['keys'].decode(_encode(dict.fromkeys(chunk)))
                    value[key] = item
                else:
                    add([item])
        return value if type(value) is kind else kind(value)

    def _copy(self, value: T, decode: Callable[[bytes], T]) -> tuple[bytes, T]:
        try:
            text = _encode(value)
            return text, decode(text)
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            if number := _find_special_number(value):
                raise special_number_error(self.name, number) from error
            raise ValueError(f'{self.name}: {error}') from error

    def _decode_all(self, text: str | bytes) -> T:
        """Return the value of a text. Raises `ValueError` for a field that a class does not have.

        The decoder alone would drop it, for example after the field was renamed in the application.
        """
        value = self._decode(text)
        self._check_fields(value, text)
        return value

    def _check_fields(self, value: T, text: str | bytes) -> None:
        again = _encode(value)
        if again != (text.encode() if isinstance(text, str) else text):  # defaults were added?
            lost = {*_paths(msgspec.json.decode(text))} - {*_paths(msgspec.json.decode(again))}
            if lost:
                raise ValueError(
                    f'{self.name}: the field {".".join(min(lost))} is stored, but missing in this '
                    'version: keep it in its class, also if it is not used any more'
                )


def _describes(value: Any, own: bytes, text: str | bytes) -> bool:
    """Return whether a text has the normal form of `own`, the encoder's text for the value."""
    try:
        first, second = (describe_state(value, msgspec.json.decode(each)) for each in (own, text))
    except (AttributeError, TypeError, ValueError):  # the text has another structure
        return False
    return _encode(first) == _encode(second)


def _find_special_number(value: Any) -> float | None:
    """Return an infinite number or NaN in a value that cannot be copied, or None."""
    with suppress(TypeError, ValueError, OverflowError, RecursionError):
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

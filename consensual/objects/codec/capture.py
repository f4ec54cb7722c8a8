"""`StateCopier`: writes an attribute to a snapshot, and restores it.

Large values are processed in short steps, so that they do not block the event loop.
"""

from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from heapq import merge
from itertools import islice, repeat
from typing import Any, TypeVar

from consensual.objects.codec.canonical import fill_in_own_defaults
from consensual.objects.codec.chunks import divide, find_divisible, has_fields, read_fields
from consensual.objects.codec.codec import Copier
from consensual.objects.codec.comparison import Comparison, is_small
from consensual.objects.codec.containers import Collection, Mapping, Pairs
from consensual.objects.codec.converted import Converted
from consensual.objects.codec.current import CheckCopy
from consensual.objects.codec.exact_types import ExactTypes, Survey
from consensual.objects.codec.fields import Mark
from consensual.objects.codec.forms import (
    ENCODING_ERRORS,
    Form,
    Misfit,
    decode,
    encode,
    explain,
    step_to,
)
from consensual.objects.codec.records import Record
from consensual.objects.codec.rules import CURRENT, Rules
from consensual.objects.decimal_context import FindContext, run_in
from consensual.raft.large_state.chunks import (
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
from consensual.raft.schema.types import MARKS

T = TypeVar('T')

LEVELS = 8
"""Maximum nesting depth to which a large value is split into chunks. It bounds the recursion."""

RUN_SIZE = 2048
"""Number of items in each sorted run of the merge sort that orders a large set."""


class StateCopier(Copier[T]):
    """Writes one attribute of the replicated state to snapshots, and restores it.

    level: how deeply this copier's values are nested in the attribute; at most `LEVELS`.
    """

    def __init__(
        self, type_: Any, name: str, context: FindContext = lambda: None, level: int = 0
    ) -> None:
        super().__init__(type_, name, context, is_state=True)
        self._level = level
        self._exact_types: dict[Rules, ExactTypes] = {}

    @contextmanager
    def _errors_with_path(self, place: str = '', start: int = 0) -> Iterator[None]:
        """Convert a `Misfit` to a `ValueError` that names the attribute and the path within it.

        place, start: for a chunk, the path of its collection and the index of its first item.
        """
        try:
            yield
        except Misfit as error:
            if error.steps and isinstance(error.steps[0], int):
                error.steps[0] += start
            raise explain(self.name, error.at(place), is_state=True) from error.__cause__
        except RecursionError as error:
            raise explain(self.name, error, is_state=True) from error

    def view(
        self, value: T, comparison: Comparison, rules: Rules = CURRENT, place: str = ''
    ) -> Any:
        """Return a value as JSON types, the same for equal values in all processes.

        A large value is returned as one of the lazy classes of `raft.large_state.chunks`.

        place: where the value is in its attribute, for error messages.

        Raises `ValueError` if the restored value could behave differently. For a large value, the
        error is raised later, when the lazy result is consumed.
        """
        is_large = not is_small(value)
        form = self._divisible
        is_divisible = form is not None and type(value) is form.cls
        if is_divisible and (parts := self._view_parts(value, is_large, comparison, rules, place)):
            return parts

        def view() -> Any:
            return decode(self._view_chunk(value, comparison.check, rules, place))

        return Deferred(view) if is_large else view()

    def _view_parts(
        self, value: Any, is_large: bool, comparison: Comparison, rules: Rules, place: str
    ) -> Any:
        """Return a lazy view of a value in chunks or fields; None to encode it in one piece."""
        match form := self._divisible:
            # Check the length limit here, because each chunk alone could be within it.
            case Collection() if form.allows_length(len(value)):
                if form.cls in (set, frozenset):
                    texts = self._view_set(value, comparison, rules, place)
                    return SortedBatches(texts, is_dict=False) if is_large else None
                if is_large or len(value) > SIZE:
                    chunks = self._view_chunks(value, comparison, rules, place)
                    return Batches(chunks, is_dict=isinstance(form, Mapping))
            case Converted() if is_large and self._inner and form.conversion.in_steps:
                comparison.check_owners(self.name, [value])
                with self._errors_with_path(place):
                    comparison.keep(stored := form.dump(value))
                return self._inner[form.stored].view(stored, comparison, rules, place)
            case Record() if is_large and self._inner:
                return self._view_record(form, value, comparison, rules, place)
        return None

    def _view_record(
        self, form: Record, value: object, comparison: Comparison, rules: Rules, place: str
    ) -> Divided | None:
        keeps_default_types = rules.keeps_numbers or not self.form.is_native
        if rules.version.has_schemas or keeps_default_types:
            fill_in_own_defaults(value, as_they_are=keeps_default_types)
        if not (items := read_fields(form, value)):
            return None
        comparison.check_owners(self.name, [value])
        state = Divided()
        for key, field in form.fields.items():
            item = items[key]
            inside = f'{place}.{field.name}'
            if rules.has_marks and field.holds_odd(item):
                with self._errors_with_path(inside):
                    form.write_odd(field, item, state, rules.exact)
                    mark = Mark(state.get(MARKS, {}).get(key, ''))
                    copy = field.read_marked(encode(state[key]), mark, rules)
                comparison.check(self.name, item, copy)
            else:
                state[key] = self._inner[field.form].view(item, comparison, rules, inside)
        form.put_marks_last(state)
        return state

    @cached_property
    def _divisible(self) -> Form | None:
        return find_divisible(self.form)

    @cached_property
    def _inner(self) -> dict[Form, 'StateCopier[Any]']:
        """The copiers for this type's items or fields; empty at the depth `LEVELS`."""
        forms = self._divisible.parts if self._divisible and self._level < LEVELS else ()
        return {
            each: StateCopier(each, self.name, self._context, self._level + 1) for each in forms
        }

    def _view_chunks(
        self, value: Any, comparison: Comparison, rules: Rules, place: str
    ) -> Iterator[bytes | LargeItem]:
        comparison.check_owners(self.name, [value])
        if rules not in self._exact_types:
            self._exact_types[rules] = ExactTypes(self.form, rules)
        end = 0
        for chunk, is_large, survey in divide(value, self._exact_types[rules].survey):
            start, end = end, end + len(chunk)
            if survey is not None and (text := self._encode_exact(chunk, survey, rules)):
                # Skip the first group: it holds the temporary chunk, which is not in the state.
                for values in survey.objects[1:]:
                    comparison.check_owners(self.name, values)
                yield text
            elif is_large and self._inner:
                yield self._view_large_item(chunk, comparison, rules, place, start)
            else:
                yield self._view_chunk(chunk, comparison.check_chunk, rules, place, start)

    def _view_large_item(
        self, chunk: Any, comparison: Comparison, rules: Rules, place: str, start: int
    ) -> LargeItem:
        form: Any = self._divisible
        ((key, item),) = chunk.items() if form.cls is dict else enumerate(chunk, start)
        view = self._inner[form.item].view(item, comparison, rules, place + step_to(key))
        if isinstance(form, Pairs):
            first = join(self._inner[form.key].view(key, comparison, rules, place))
            return LargeItem(b'', Batches([encode([first]), LargeItem(b'', view)], is_dict=False))
        if not isinstance(form, Mapping):
            return LargeItem(b'', view)
        with self._errors_with_path(place):
            name = form.write_key(key, rules.exact)
        Comparison().check(self.name, key, *form.split(encode({name: None}), rules))
        return LargeItem(encode(name) + b':', view)

    def _view_set(
        self, value: Any, comparison: Comparison, rules: Rules, place: str
    ) -> Iterator[bytes]:
        """Yield a large set as sorted chunks of JSON, by an incremental merge sort."""
        comparison.check_owners(self.name, [value])
        items = iter(value)
        runs = list[list[Any]]()
        are_strings = True
        while batch := [*islice(items, RUN_SIZE)]:
            runs.append([])
            for chunk, _, _ in divide(batch):
                part = type(value)(chunk)
                runs[-1] += decode(self._view_chunk(part, comparison.check_chunk, rules, place))
                yield STEP
            are_strings = are_strings and {*map(type, runs[-1])} == {str}
        key = None if are_strings else encode_sorted if rules.version.has_schemas else encode
        for run in runs:
            run.sort(key=key, reverse=True)
            yield STEP
        # Pop the items while merging. Freeing them all at the end would block the event loop.
        merged = merge(*(map(list.pop, repeat(run, len(run))) for run in runs), key=key)
        while batch := [*islice(merged, SIZE)]:
            yield from (encode(chunk) for chunk, _, _ in divide(batch))

    def _encode_exact(self, value: Any, survey: Survey, rules: Rules) -> bytes:
        """Encode a type-checked chunk without a round-trip check.

        Returns b'' on failure, so that the caller falls back to `_view_chunk` for a precise error.
        """
        try:
            return self._copier_for(rules).write_exact(value, survey, rules)
        except ENCODING_ERRORS:
            # Even a correctly typed value can fail, for example a string with a lone surrogate.
            return b''

    def _view_chunk(
        self,
        value: Any,
        check: CheckCopy,
        rules: Rules,
        place: str,
        start: int = 0,
    ) -> bytes:
        """Encode a value as JSON, and check that decoding it gives an equivalent value."""
        try:
            return self._copier_for(rules).view(value, check, rules)
        except ValueError:
            with self._errors_with_path(place, start), suppress(RecursionError):
                # Encode the value again, to raise an error that names the invalid item's path.
                self.form.write(value, rules.exact)
            raise

    def restore_in_steps(self, state: Any, rules: Rules) -> Generator[None, None, Any]:
        """Decode a stored attribute, yielding between short steps. Raises `ValueError`.

        state: JSON types, `Batches` or `Divided`.
        """
        if isinstance(state, Deferred):
            state = state.make()
        is_dict = state.is_dict if isinstance(state, Batches) else isinstance(state, dict)
        match form := None if is_small(state) else self._divisible:
            case Collection() if isinstance(state, Batches | dict | list) and (
                is_dict == isinstance(form, Mapping)
            ):
                return (yield from self._restore_items(form, state, rules))
            case Converted() if self._inner:
                stored = yield from self._inner[form.stored].restore_in_steps(state, rules)
                with self._errors_with_path():
                    return run_in(self._context(), form.load, stored)
            case Record() if self._inner and has_fields(form, state):
                return (yield from self._restore_record(form, state, rules))
        value = self.restore(encode(join(state)), rules)
        yield
        return value

    def _restore_record(
        self, form: Record, state: dict[str, Any], rules: Rules
    ) -> Generator[None, None, Any]:
        values = {}
        marks = {} if MARKS in form.fields else join(state.get(MARKS, {}))
        for key, item in state.items():
            if (field := form.fields.get(key)) is None:
                continue  # the "$as" key, which is not a field
            if key in marks:
                with self._errors_with_path():
                    value = field.read_marked(encode(join(item)), Mark(marks[key]), rules)
            elif item is None and rules.has_marks and field.takes_null(rules):
                value = None
            else:
                value = yield from self._inner[field.form].restore_in_steps(item, rules)
            values[field.name] = value
        return form.make(values, rules)

    def _restore_items(
        self, form: Collection, state: Any, rules: Rules
    ) -> Generator[None, None, Any]:
        """Decode a large collection, one chunk in each step."""
        mutable_class = {frozenset: set, tuple: list}.get(form.cls, form.cls)
        value: Any = mutable_class()
        add = value.extend if mutable_class is list else value.update
        if isinstance(state, Batches):
            for part in state.texts:
                if part is STEP:
                    continue
                text = part if isinstance(part, bytes) else encode(decode_part(part))
                add(self.restore(text, rules))
                yield
        else:
            for chunk, is_large, _ in divide(state):
                if is_large and self._inner:
                    items = yield from self._restore_large_item(form, chunk, rules)
                    add(items)
                    continue
                joined = Divided(chunk).join() if isinstance(chunk, dict) else chunk
                add(self.restore(encode(joined), rules))
                yield
        return value if mutable_class is form.cls else form.cls(value)

    def _restore_large_item(
        self, form: Any, chunk: Any, rules: Rules
    ) -> Generator[None, None, Any]:
        """Decode a chunk that holds a single large item; return a one-item list or dict."""
        restore = partial(self._inner[form.item].restore_in_steps, rules=rules)
        if isinstance(form, Pairs):
            ((first, item),) = chunk
            key = self._inner[form.key].restore(encode(first), rules)
        elif isinstance(form, Mapping):
            (key,), (item,) = form.split(encode(dict.fromkeys(chunk)), rules), chunk.values()
        else:
            return [(yield from restore(chunk[0]))]
        return {key: (yield from restore(item))}

"""Limits the commands, results and state of a replicated object to what all members understand.

A shape describes the types of the commands and of the state; see `raft.schema.compatibility`.
During an upgrade, a node's own shape can have more commands and fields than the shape that is in
use in its cluster. To narrow a value is to leave out what is not in use yet. See "Upgrades" in
docs/design.md.
"""

from collections.abc import Callable, Iterator
from functools import cached_property, lru_cache, partial
from typing import Any

import msgspec

from consensual.raft.chunks import (
    Batches,
    Deferred,
    Divided,
    SortedBatches,
    decode_part,
    is_large,
    join,
)
from consensual.raft.errors import NotInUse
from consensual.raft.schema.compatibility import add_commands, commands_of
from consensual.raft.schema.downgrade import Downgrader, Unused
from consensual.raft.schema.types import Schema, decode

Downgrade = Callable[[Any], Any]


class ActiveSchema:
    """Narrows values from this node's own shape to the shape in use.

    own, used: the two shapes, passed as JSON text. `own` has everything that `used` has,
        except for whole commands.
    missing_commands: the commands that only `used` has, sorted.
    """

    def __init__(self, own: str, used: str) -> None:
        self.own, self.used = decode(add_commands(own, used)), decode(used)
        self.missing_commands = sorted(commands_of(used) - commands_of(own))
        self._strict = Downgrader(self.own, self.used, is_strict=True)
        self._lenient = Downgrader(self.own, self.used, is_strict=False)

    @cached_property
    def unchanged_commands(self) -> frozenset[str]:
        """The commands that can be sent as they are."""
        return frozenset(
            name
            for name, used in self.used.commands.items()
            if self._strict.is_same(self.own.commands[name].parameters, used.parameters)
        )

    def downgrade_command(self, action: str, text: bytes) -> str:
        """Return the parameters of a command without what is not in use yet.

        text: the parameters as JSON, with the items of sets in order; see `Copier.describe`.

        Raises `NotInUse` if the command would mean something else then. The message names what is
        not in use, such as "the parameter 'order.count'".
        """
        if action not in self.used.commands:
            raise NotInUse(f'the command {action!r}')
        own, used = self.own.commands[action].parameters, self.used.commands[action].parameters
        try:
            narrowed = self._strict.narrow(msgspec.json.decode(text), own, used)
        except Unused as error:
            value = '' if error.value is msgspec.UNSET else f'{error.value!r:.100} as '
            path = '.'.join(error.path)
            raise NotInUse(f'{value}the parameter {path!r}') from None
        return msgspec.json.encode(narrowed).decode()

    @cached_property
    def downgraded_results(self) -> frozenset[str]:
        """The commands whose results can contain something that is not in use yet."""
        commands = self.own.commands
        return frozenset(
            name
            for name, used in self.used.commands.items()
            if not self._lenient.is_same(commands[name].result, used.result)
        )

    def downgrade_result(self, action: str, result: Any) -> Any:
        """Return the result of a command, as JSON types, without what is not in use yet."""
        own, used = self.own.commands[action].result, self.used.commands[action].result
        return self._lenient.narrow(result, own, used)

    @cached_property
    def has_whole_state(self) -> bool:
        """Whether `downgrade_state` would change nothing."""
        own, used = self.own.state, self.used.state
        return not used or (
            own.keys() == used.keys()
            and all(
                record is None or self._lenient.is_same(own[prefix], record)
                for prefix, record in used.items()
            )
        )

    def downgrade_state(self, state: dict[str, Any]) -> dict[str, Any]:
        """Return the state without what is not in use yet.

        state: for each part (an object with marked methods), its state by its prefix.
        """
        if not self.used.state:  # the shape in use does not describe the state
            return state
        return {prefix: self.downgrade_part(prefix, state[prefix]) for prefix in self.used.state}

    def downgrade_part(self, prefix: str, state: Any) -> Any:
        """Like `downgrade_state`, for the state of one part."""
        record = self.used.state[prefix]
        if record is None:
            return state
        return self._lenient.narrow(state, self.own.state[prefix], record)

    def downgrade_view(self, prefix: str, view: Any) -> Any:
        """Like `downgrade_part`, for a result of `Attributes.view`. Large values are read later."""
        record = self.used.state[prefix]
        if record is None:
            return view
        own, used = _types_in(self.own, self.own.state[prefix]), _types_in(self.used, record)
        return Divided(
            (name, self._downgrade_lazily(value, own[name], used[name]))
            for name, value in view.items()
            if name in used
        )

    def _downgrade_lazily(self, view: Any, own: Any, used: Any) -> Any:
        if self._lenient.is_same(own, used):
            return view
        narrow = partial(self._lenient.narrow, new=own, old=used)
        if isinstance(view, Batches) and not isinstance(view, SortedBatches):
            texts = (msgspec.json.encode(narrow(decode_part(text))) for text in view.texts)
            return Batches(texts, is_dict=view.is_dict)
        return Deferred(lambda: narrow(join(view))) if is_large(view) else narrow(join(view))

    def find_changes(self, later: 'ActiveSchema') -> Iterator[tuple[str, str, Downgrade | None]]:
        """Yield `(prefix, name, narrow)` for each attribute that a later shape adds or extends.

        `narrow` narrows a value of JSON types to the shape in use now; None for a new attribute.
        """
        downgrader = Downgrader(later.used, self.used, is_strict=False)
        for prefix, record in later.used.state.items() if self.used.state else ():
            if record is None:
                continue
            old = _types_in(self.used, self.used.state.get(prefix))
            own = _types_in(self.own, self.own.state[prefix])
            for name, type_ in _types_in(later.used, record).items():
                if name not in old:
                    yield prefix, name, None
                elif not downgrader.is_same(type_, old[name]):
                    yield prefix, name, partial(self._lenient.narrow, new=own[name], old=old[name])


@lru_cache(maxsize=16)
def find_active_schema(own: str, used: str) -> ActiveSchema:
    """Return the `ActiveSchema` for these shapes."""
    return ActiveSchema(own, used)


def _types_in(shape: Schema, record: int | None) -> dict[str, Any]:
    if record is None:  # the part is new
        return {}
    return {field.name: field.type for field in shape.types[record].fields}  # type: ignore[union-attr]

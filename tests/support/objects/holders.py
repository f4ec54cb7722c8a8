"""A replicated object with one attribute of any type, and the ways on which its value travels.

Release 3 runs this module, too; see `tests.integration.objects.transcripts`.
"""

from collections import defaultdict, deque
from dataclasses import field, fields, is_dataclass, make_dataclass
from io import BytesIO
from typing import Any

import msgspec

from consensual import command, query
from consensual.objects.codec.inspection import seal
from consensual.objects.machine import SET_INITIAL_STATE, ObjectMachine
from consensual.raft import RELEASE
from consensual.raft.core.sessions import Sessions
from consensual.raft.core.versions import Program
from consensual.raft.driver.apply import snapshot_codec
from consensual.raft.schema.compatibility import activate_schema


def make_holder(type_: Any) -> Any:
    """Return an object with `values: list[type_]`, the command `add` and the query `get`."""

    def add(self: Any, value: Any) -> Any:
        self.values.append(value)
        return value

    def get(self: Any) -> Any:
        return self.values

    values = list[seal(type_)]  # type: ignore[misc,valid-type]
    add.__annotations__ = {'value': seal(type_), 'return': seal(type_)}
    get.__annotations__ = {'return': values}
    add.__qualname__ = 'Holder.add'
    namespace = {'add': command(add), 'get': query(get), '__module__': __name__}
    values_field = 'values', values, field(default_factory=list)
    return make_dataclass('Holder', [values_field], namespace=namespace)()


class Replica:
    """The state machine of a holder, used as a node uses it.

    active: the active schema; by default its own.
    """

    def __init__(self, type_: Any, active: str = '', protocol: int = RELEASE) -> None:
        self.state = make_holder(type_)
        self.machine = ObjectMachine(self.state)
        self.active = active or activate_schema(self.machine.shape, '')
        self.machine.use(Program(release=protocol, shape=self.active))
        self._add: Any = self.machine.processors['add']
        self._method = self.machine.parts[0].methods['add']
        begin: Any = self.machine.processors[SET_INITIAL_STATE]
        begin(begin.decode(msgspec.json.encode(self.machine.initial).decode()))

    def admit(self, text: str) -> str:
        """Return the entry for the parameters that a caller has sent."""
        self._add.validate(text)
        return str(self._add.narrow(self._add.complete(text), self.active))

    def send(self, value: Any) -> str:
        """Return the entry for a call of `add`."""
        return self.admit(bytes(self._method.pack((value,), {})).decode())

    def apply(self, entry: str) -> Any:
        """Return the result of an entry, as the caller gets it."""
        return self._method.unpack_result(self._add(self._add.decode(entry)))

    def add(self, value: Any) -> Any:
        return self.apply(self.send(value))

    def capture(self) -> bytes:
        """Return the data of a snapshot."""
        lines = snapshot_codec.without_steps(snapshot_codec.encode_in_batches(self.machine.view()))
        start = snapshot_codec.session_lines(Sessions())
        return b''.join(snapshot_codec.join_lines([*start, *lines]))

    def restore(self, data: bytes) -> Any:
        """Restore a snapshot. Return the values."""
        self.machine.restore(snapshot_codec.decode(BytesIO(data), is_divided=True).state)
        return self.state.values

    async def activate(self) -> None:
        """Activate the schema of this replica."""
        self.active = activate_schema(self.machine.shape, self.active)
        if (converting := self.machine.use(Program(shape=self.active))) is not None:
            await converting


def exactly(value: Any) -> str:
    """Return a text with all that a command can find out about a value, without the codec."""
    match value:
        case set() | frozenset():
            parts: Any = sorted(map(exactly, value))
        case dict():
            parts = [f'{exactly(key)}: {exactly(item)}' for key, item in value.items()]
        case list() | tuple() | deque():
            parts = [*map(exactly, value)]
        case msgspec.Struct():
            parts = [*map(exactly, msgspec.structs.astuple(value))]
        case _ if is_dataclass(value):
            parts = [exactly(getattr(value, each.name)) for each in fields(value)]
        case _ if hasattr(value, '__attrs_attrs__'):
            parts = [exactly(getattr(value, each.name)) for each in value.__attrs_attrs__]
        case _ if hasattr(value, 'model_fields_set'):
            hidden = value.model_fields_set, value.model_extra, value.__pydantic_private__
            parts = [exactly(vars(value)), exactly(hidden)]
        case _:
            parts = [repr(value)]
    if isinstance(value, deque):
        parts.append(f'maxlen={value.maxlen}')
    if isinstance(value, defaultdict) and value.default_factory:
        parts.append(f'default={exactly(value.default_factory())}')
    return f'{type(value).__name__}({", ".join(parts)})'


def check_all_ways(type_: Any, *values: Any) -> None:
    """Assert that values stay exactly as they are in arguments, results, the log and snapshots."""
    first, second = Replica(type_), Replica(type_)
    assert exactly([first.add(each) for each in values]) == exactly([*values])
    assert exactly(first.state.values) == exactly([*values])
    assert exactly(second.restore(first.capture())) == exactly([*values])
    assert second.capture() == first.capture()

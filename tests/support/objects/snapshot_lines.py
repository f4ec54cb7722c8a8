"""Writes a value as the lines of a snapshot, and restores it from them, as a `Cluster` does."""

from collections.abc import Generator
from io import BytesIO
from typing import Any

from consensual.objects.codec.capture import StateCopier
from consensual.objects.codec.comparison import Comparison
from consensual.objects.codec.rules import rules_of
from consensual.raft.core.sessions import Sessions
from consensual.raft.core.versions import RELEASE
from consensual.raft.driver.apply.snapshot_codec import (
    decode,
    encode_in_batches,
    join_lines,
    session_lines,
    without_steps,
)
from consensual.raft.large_state.chunks import Divided


def write(type_: Any, value: Any, *, protocol: int = RELEASE) -> list[bytes]:
    """Return the lines of a value that is as deep in the state as an attribute of a `Cluster`."""
    view = StateCopier(type_, 'the value').view(value, Comparison(), rules_of(protocol))
    return [*without_steps(encode_in_batches(Divided(parts=Divided(part=Divided(value=view)))))]


def read(type_: Any, lines: list[bytes], *, protocol: int = RELEASE) -> tuple[Any, int]:
    """Return the value of these lines, and the number of steps in which it was restored."""
    data = b''.join(join_lines([*session_lines(Sessions()), *lines]))
    state = decode(BytesIO(data), is_divided=True).state['parts']['part']['value']
    return count_steps(StateCopier(type_, 'the value').restore_in_steps(state, rules_of(protocol)))


def count_steps(steps: Generator[None, None, Any]) -> tuple[Any, int]:
    count = 0
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return stop.value, count
        count += 1

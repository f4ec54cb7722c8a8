"""Prints all that a release writes for drawn cases. It runs with the code of any release from 3 on.

    python -m tests.integration.objects.transcripts CASES.json

A case has an annotation, values, and perhaps log entries of another release by protocol version.
"""

import json
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.integration.objects.drawn_types import evaluate
from tests.support.objects.holders import Replica, exactly

REFUSED = 'refused'


def attempt(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except ValueError:
        return REFUSED


def outcome_of(replica: Replica, value: Any) -> str:
    """Return the stored outcome of a command that keeps and returns a value which it has made."""
    packed = replica.machine.parts[0].methods['add'].packer.type(value)
    try:
        return json.dumps(replica.machine.processors['add'](packed))
    except ValueError as error:
        return repr(error)


def send(replica: Replica, value: Any, protocol: int) -> str:
    if protocol > 1:
        return replica.send(value)
    handler: Any = replica.machine.processors['add']
    text = bytes(replica.machine.parts[0].methods['add'].pack((value,), {})).decode()
    handler.validate(text)
    return getattr(handler, 'unversioned', str)(text)


def transcribe(annotation: str, values: list[str], entries: list[str], protocol: int) -> Any:
    replica = Replica(evaluate(annotation), protocol=protocol)
    handler: Any = replica.machine.processors['add']
    sent = [attempt(send, replica, evaluate(each), protocol) for each in values]
    outcomes = [outcome_of(replica, evaluate(each)) for each in values]
    snapshots, restored = [], []
    for count in 1, 260 // len(values) + 1:
        replica.state.values = evaluate(
            f'[it for _ in range({count}) for it in [{",".join(values)}]]'
        )
        snapshots.append(data := attempt(lambda: replica.capture().decode()))
        if data != REFUSED:
            restored.append(exactly(replica.restore(data.encode())[: len(values)]))
    return {
        'schema': replica.machine.shape,
        'entries': sent,
        'arguments': [exactly(handler.decode(it)) for it in entries or sent if it != REFUSED],
        'outcomes': outcomes,
        # Checksums do not depend on where the lines of a large value end.
        'snapshots': [each.replace('\n', '') for each in snapshots],
        'restored': restored,
    }


if __name__ == '__main__':
    json.dump([transcribe(*case) for case in json.loads(Path(sys.argv[1]).read_text())], sys.stdout)

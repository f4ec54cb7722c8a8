"""The answers of a real etcd in a file, for test runs where etcd is not installed.

`python -m tests.system.etcd.recording` records them again. Do so after a change of `examples`,
or of what `server` compares. It needs an installed etcd.

Each line is a JSON list of three items: the name of an example, or the steps of a drawn sequence;
the answers to its steps; the events of all keys. Bytes are objects like `{"b": "text"}`, with one
character for each.
"""

import json
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Any

from hypothesis import HealthCheck, Phase, given, seed, settings

from tests.system.etcd.comparison import outline
from tests.system.etcd.examples import EXAMPLES, REFUSED
from tests.system.etcd.sequences import Request, sequences
from tests.system.etcd.server import Answers, Server
from tests.system.etcd.stores import running_etcd

PATH = Path(__file__).with_name('answers.jsonl')

DRAWN = 1000
"""Number of sequences to draw. Most of them are much like earlier ones, and are not recorded."""


def record() -> None:
    """Write the file again."""
    with running_etcd() as url:
        etcd = Server(url)
        lines = [
            [name, *etcd.run(steps)] for name, steps in EXAMPLES.items() if name not in REFUSED
        ]
        lines += _record_drawn(etcd)
        etcd.close()
    texts = [json.dumps(line, default=_from_bytes, separators=(',', ':')) for line in lines]
    PATH.write_text('\n'.join(texts) + '\n')


def recorded_examples() -> dict[str, Answers]:
    """Return the answers of etcd to each example, by its name."""
    return {name: answers for name, answers in _read() if isinstance(name, str)}


def recorded_sequences() -> list[tuple[list[Request], Answers]]:
    """Return the drawn sequences with the answers of etcd."""
    return [
        ([Request(*step) for step in steps], answers)
        for steps, answers in _read()
        if isinstance(steps, list)
    ]


@cache
def _read() -> list[tuple[Any, Answers]]:
    with PATH.open() as file:
        lines = [json.loads(line, object_hook=_to_bytes) for line in file]
    return [(steps, ([*map(tuple, answers)], events)) for steps, answers, events in lines]


def _from_bytes(data: bytes) -> dict[str, str]:
    return {'b': data.decode('latin-1')}


def _to_bytes(value: dict[str, Any]) -> Any:
    return value['b'].encode('latin-1') if value.keys() == {'b'} else value


def _record_drawn(etcd: Server) -> list[list[Any]]:
    """Record the drawn sequences that have a new kind of request or answer."""
    lines: list[list[Any]] = []
    seen: set[str] = set()

    @seed(0)
    @settings(
        max_examples=DRAWN,
        phases=[Phase.generate],
        database=None,
        deadline=None,
        derandomize=False,
        suppress_health_check=list(HealthCheck),
    )
    @given(sequences())
    def record_one(steps: Sequence[Request]) -> None:
        answers, events = etcd.run(steps)
        kinds = {
            f'{step.path} {sorted(step.body)} {outline(answer)}'
            for step, answer in zip(steps, answers, strict=True)
        }
        if not kinds <= seen:
            seen.update(kinds)
            lines.append([steps, answers, events])

    record_one()
    return lines


if __name__ == '__main__':
    record()

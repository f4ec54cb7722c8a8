"""`Judge`: checks that a restarted cluster has applied the acknowledged commands exactly once."""

from collections.abc import Iterator, Mapping
from typing import Any

from tests.support.processes.summarising_ledger import numbers_of

SHOWN = 5
"""How many commands an error names."""


class Judge:
    """Records the commands that were submitted and acknowledged, and checks the states of nodes.

    Each command is a different number. The states are snapshots of `SummarisingLedger`.

    last: the highest number that was submitted.
    seen: the numbers that were applied at the last check.
    """

    def __init__(self) -> None:
        self.submitted: set[int] = set()
        self.acknowledged: set[int] = set()
        self.seen: set[int] = set()
        self.last = 0

    def submit(self, number: int) -> None:
        """Record a command, before it is submitted."""
        self.submitted.add(number)
        self.last = max(self.last, number)

    def acknowledge(self, number: int) -> None:
        """Record that a command was acknowledged."""
        self.acknowledged.add(number)

    def check(self, states: Mapping[str, Any]) -> list[str]:
        """Return what is wrong with the states of all nodes, which must be linearizable reads."""
        errors = [text for name, state in states.items() for text in self._errors_of(name, state)]
        first, *others = states
        errors += [
            f'the states of {first} and {name} differ: {states[first]}, {states[name]}'
            for name in others
            if states[name] != states[first]
        ]
        self.seen = set.union(*(numbers_of(state['runs']) for state in states.values()))
        return errors

    def _errors_of(self, name: str, state: Any) -> Iterator[str]:
        applied = numbers_of(state['runs'])
        for numbers, text in (
            (self.acknowledged - applied, 'were acknowledged, but are not applied'),
            (self.seen - self.acknowledged - applied, 'were applied before, but are not any more'),
            (applied - self.submitted, 'were never submitted, but are applied'),
            (state['twice'], 'are applied more than once'),
        ):
            if numbers:
                some = ', '.join(map(str, sorted(numbers)[:SHOWN]))
                yield f'{name}: {len(numbers)} commands {text}: {some}, …'
        if state['count'] != len(applied):
            yield f'{name}: the state counts {state["count"]} commands, but has {len(applied)}'

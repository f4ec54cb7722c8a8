"""The rules that must hold after all failures: nothing is lost, and there was one primary."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import combinations

SHOWN = 5
"""How many numbers an error names."""


@dataclass(frozen=True, slots=True)
class Accepted:
    """An insert that a server acknowledged.

    number: the row.
    server: the name of the host.
    timeline: PostgreSQL's number of the history in which it was written. Each promotion begins one.
    sent, received: when the client sent the command, and when it received the acknowledgement.
    """

    number: int
    server: str
    timeline: int
    sent: float
    received: float


def errors_of(accepted: Sequence[Accepted], stored: Counter[int]) -> Iterator[str]:
    """Yield what is wrong.

    stored: how many rows of the table have each number, read from the primary at the end.
    """
    lost = [insert for insert in accepted if not stored[insert.number]]
    if lost:
        yield f'{len(lost)} acknowledged inserts are lost: {shown(lost)}'
    if twice := [number for number, count in stored.items() if count > 1]:
        yield f'{len(twice)} numbers are stored more than once: {sorted(twice)[:SHOWN]}'
    yield from errors_of_primaries(accepted)


def errors_of_primaries(accepted: Sequence[Accepted]) -> Iterator[str]:
    """Yield the pairs of primaries that acknowledged inserts at the same time.

    An insert takes effect at some time between its sending and its acknowledgement. So it is
    certain that a later primary was active before an earlier one had finished, if an insert at the
    earlier one was sent after an insert at the later one was acknowledged.
    """
    periods: dict[tuple[int, str], list[Accepted]] = {}
    for insert in accepted:
        periods.setdefault((insert.timeline, insert.server), []).append(insert)
    for earlier, later in combinations(sorted(periods), 2):
        if earlier[0] == later[0]:
            yield f'{earlier[1]} and {later[1]} both wrote timeline {earlier[0]}'
            continue
        begun = min(insert.received for insert in periods[later])
        if late := [insert for insert in periods[earlier] if insert.sent > begun]:
            yield (
                f'{earlier[1]} (timeline {earlier[0]}) acknowledged {len(late)} inserts that were '
                f'sent after {later[1]} (timeline {later[0]}) had acknowledged one: {shown(late)}'
            )


def shown(inserts: Sequence[Accepted]) -> str:
    """Return the numbers of some inserts, with their servers."""
    return ', '.join(f'{insert.number} by {insert.server}' for insert in inserts[:SHOWN])

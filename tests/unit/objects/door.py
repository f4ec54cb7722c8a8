"""A part with metrics."""

from collections.abc import Iterator
from dataclasses import dataclass

from consensual import command, context
from consensual.objects import Metric, metrics


@dataclass
class Door:
    openings: int = 0
    opened_at: float = 0.0

    @command
    def open(self) -> None:
        self.openings, self.opened_at = self.openings + 1, context().time

    @metrics
    def measure(self, now: float) -> Iterator[Metric]:
        yield Metric('openings_total', self.openings, 'Openings.')
        yield Metric('idle_seconds', round(now - self.opened_at), 'Idle.', labels={'by': 'a"b'})

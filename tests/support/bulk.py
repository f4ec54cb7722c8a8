"""`Report`: what a bulk call has said about its commands, to compare with what was applied."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from consensual import BulkCall, BulkFailed


@dataclass
class Report:
    """The outcomes of a bulk call whose commands have the parameters 0, 1, 2, … in some form.

    results: those that it has yielded, in order.
    error: what it has raised, if anything.
    is_over: it has ended. Otherwise its process has crashed, and any further command is unknown.
    """

    results: list[Any] = field(default_factory=list)
    error: BulkFailed | None = None
    is_over: bool = False

    async def fill(self, call: BulkCall[Any]) -> 'Report':
        """Iterate over the call to its end."""
        try:
            async for outcome in call:
                assert outcome.index == len(self.results)
                self.results.append(outcome.result())
        except BulkFailed as error:
            self.error = error
            assert error.applied == len(self.results)  # noqa: PT017 - an error is optional
        self.is_over = True
        return self

    @property
    def unknown(self) -> int:
        """The number of commands with an unknown outcome."""
        return 0 if self.error is None else len(self.error.unknown)

    def check(self, applied: Sequence[int]) -> None:
        """Check the numbers of this call's commands, in the order in which they were applied."""
        assert [*applied] == [*range(len(applied))], 'repeated, skipped or out of order'
        assert len(applied) >= len(self.results), 'reported as applied, but lost'
        if self.is_over:
            assert len(applied) <= len(self.results) + self.unknown, 'reported as not sent'

"""A state machine with an error: the winner depends on the order of a set."""

from typing import Any


class Raffle:
    """Draws winners. Python iterates a set of strings in another order in each process."""

    def __init__(self) -> None:
        self.reset()
        self.processors = {'draw': self.draw}

    def reset(self) -> None:
        """Forget all winners."""
        self.winners: list[str] = []

    def draw(self, names: Any) -> None:
        """Add a winner."""
        self.winners.append(next(iter({*names})))

    def snapshot(self) -> list[str]:
        """Return the winners."""
        return [*self.winners]

    def restore(self, value: Any) -> None:
        """Replace the winners."""
        self.winners = [*value]

"""Figures of several runs, and their targets, as cells of Markdown tables."""

import operator
import statistics
from collections.abc import Hashable
from typing import NamedTuple

Figures = dict[tuple[str, Hashable], list[float]]
"""The values of all runs, by row and column."""

COMPARISONS = {'≤': operator.le, '≥': operator.ge}


class Target(NamedTuple):
    """A ratio of two medians, or one median, and the limits that it should reach.

    row, column: of the median in the table of figures.
    baseline: column of the other median; None if the target is not a ratio.
    sign: a key of `COMPARISONS`.
    goal: the limit to reach.
    aim: a better value; None if there is none.
    """

    name: str
    row: str
    column: Hashable
    baseline: Hashable | None
    sign: str
    goal: float
    aim: float | None = None

    def cells(self, figures: Figures) -> tuple[str, str, str, str, str]:
        """Return the cells of the table row: name, measured value, goal, aim, and result."""
        value = self.value(figures)
        goal = f'{self.sign} {self.goal:g}'
        aim = '' if self.aim is None else f'{self.sign} {self.aim:g}'
        if value is None:
            return self.name, 'not measured', goal, aim, ''
        is_reached = COMPARISONS[self.sign]
        if self.aim is not None and is_reached(value, self.aim):
            result = 'aim reached'
        else:
            result = 'reached' if is_reached(value, self.goal) else 'not reached'
        return self.name, f'{value:.2f}', goal, aim, result

    def value(self, figures: Figures) -> float | None:
        """Return the median or the ratio; None if it was not measured."""
        columns = [self.column] if self.baseline is None else [self.column, self.baseline]
        medians = [
            statistics.median(values)
            for column in columns
            if (values := figures.get((self.row, column)))
        ]
        if len(medians) < len(columns):
            return None
        return medians[0] if self.baseline is None else medians[0] / medians[1]


def format_values(values: list[float]) -> str:
    """Return the median, the minimum and the maximum as text."""
    median = statistics.median(values)
    digits = 0 if median >= 100 else 2
    return f'{median:,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})'


def describe_runs(number: int) -> str:
    """Return a description of the figures for the heading of a table."""
    return 'one run' if number == 1 else f'medians of {number} runs'

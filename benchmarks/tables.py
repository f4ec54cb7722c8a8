"""Figures of several runs, and their ratios, as cells of Markdown tables."""

import statistics
from collections.abc import Hashable, Iterable
from typing import NamedTuple

Figures = dict[tuple[str, Hashable], list[float]]
"""The values of all runs, by row and column."""


class Ratio(NamedTuple):
    """The ratio of two medians in one row of the figures: that of `column` to `baseline`."""

    name: str
    row: str
    column: Hashable
    baseline: Hashable

    def format(self, figures: Figures) -> str:
        """Return the ratio as text."""
        values = figures.get((self.row, self.column))
        baseline = figures.get((self.row, self.baseline))
        if not values or not baseline:
            return 'not measured'
        return f'{statistics.median(values) / statistics.median(baseline):.2f}'


def print_ratios(title: str, ratios: Iterable[Ratio], figures: Figures) -> None:
    print(f'\n| {title} | ratio |\n|---|---:|')
    for ratio in ratios:
        print(f'| {ratio.name} | {ratio.format(figures)} |', flush=True)


def format_values(values: list[float]) -> str:
    """Return the median, the minimum and the maximum as text."""
    median = statistics.median(values)
    digits = 0 if median >= 100 else 2
    return f'{median:,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})'


def describe_runs(number: int) -> str:
    """Return a description of the figures for the heading of a table."""
    return 'one run' if number == 1 else f'medians of {number} runs'

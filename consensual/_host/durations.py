"""The durations that users write in the options of a command, and in configuration files."""

import re
from contextlib import suppress
from math import isfinite

UNITS = {'ms': 0.001, 's': 1, 'm': 60, 'h': 3600, 'd': 86_400}
"""Seconds in each unit of a duration, such as the 'm' of '15m'."""


def parse_duration(value: float | str) -> float:
    """Return the seconds in a duration: a number of seconds, or a number with a unit, as in '15m'.

    The caller checks the range. Raises `ValueError` for any other value, also for an infinite one.
    """
    text = str(value)
    match = re.fullmatch(r'([\d.]+)(ms|[smhd])', text)
    with suppress(ValueError):
        seconds = float(text) if match is None else float(match[1]) * UNITS[match[2]]
        if isfinite(seconds):
            return seconds
    raise ValueError(f'invalid duration {value!r}: use a value such as 500ms, 90s, 15m, 1h or 1d')

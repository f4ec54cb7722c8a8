"""Suggests command and query names for error messages, for example after a typo."""

from collections.abc import Iterable
from difflib import get_close_matches

NAMES_SHOWN = 12
"""Maximum number of names that an error message lists."""

COMPARED_LENGTH = 100
"""An unknown name is truncated to this length before fuzzy matching, as it may be very long."""


def is_internal(name: str) -> bool:
    """Return whether only the library sends the command or query of this name."""
    return name.startswith('@') or name.rpartition('.')[2].startswith('consensual_')


def suggest(unknown: object, known: Iterable[str]) -> str:
    """Return a hint for an unknown name: similar names, or else the available ones."""
    names = sorted({name for name in known if not is_internal(name)})
    wanted = str(unknown)[:COMPARED_LENGTH]
    in_parts = [name for name in names if name.endswith(f'.{wanted}')]
    near = in_parts[:NAMES_SHOWN] or get_close_matches(wanted, names, cutoff=0.7)
    if near:
        return f'did you mean {" or ".join(map(repr, near))}?'
    if len(names) > NAMES_SHOWN:
        return (
            f'available: {names[:NAMES_SHOWN]} and more; run `consensual describe` to list them all'
        )
    return f'available: {names}'

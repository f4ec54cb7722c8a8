"""Values for the tests of snapshots."""

from typing import Any


def surround(value: Any, size: int) -> Any:
    """Return a nested value that contains `value` alone, and in lists of `size` copies.

    If `size` exceeds `BATCH_SIZE`, the encoder splits these lists.
    """
    filler = [value] * size
    return {'list': [filler, value], **{f'{key}': {'': filler} for key in range(3)}, 'x': value}

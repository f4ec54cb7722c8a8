"""`torn`: what a power cut can leave of a file that was being written.

A disk writes each sector completely or not at all, in any order.
"""

from bisect import bisect_left
from collections.abc import Callable
from random import Random

SECTOR = 512
HEADER = 32
"""Bytes in the header of a write-ahead log of SQLite. SQLite syncs them before any others."""


def torn_log(synced: bytes, written: bytes, random: Random) -> bytes:
    """Return what can be left of a write-ahead log after a power cut.

    synced: the file at the last sync.
    written: the file at the power cut. The result differs from it, unless all of it was synced.
    """
    if written[:HEADER] == synced[:HEADER]:
        return torn(synced, written, random)
    # SQLite has begun to overwrite the log from its start, with a new header.
    begun = written[:HEADER] + synced[HEADER:]
    if random.random() < 0.3:
        return random.choice((synced, begun))
    return torn(begun, written, random)


def torn(before: bytes, after: bytes, random: Random) -> bytes:
    """Return a partly written file. It differs from `after`, unless `before` is equal to it."""
    if before == after:
        return after
    first, end = _same(before, after), len(after)
    if len(before) == len(after):
        end -= _same(before[::-1], after[::-1])
    at = random.randrange(first, end)
    kinds: tuple[Callable[[], bytes], ...] = (
        lambda: before,
        lambda: after[:at] + before[at:],  # written up to `at`
        lambda: after[:at] + random.randbytes(end - at) + after[end:],  # random bytes from `at` on
        lambda: mixed(before, after, random),
    )
    left = random.choice(kinds)()
    return left if left != after else before


def mixed(before: bytes, after: bytes, random: Random) -> bytes:
    """Return a file in which some sectors are written and the others are not."""
    share, size = random.random(), max(len(before), len(after))
    sectors = []
    for at in range(0, size, SECTOR):
        sector = (after if random.random() < share else before)[at : at + SECTOR]
        sectors.append(sector.ljust(SECTOR, b'\0'))
    return b''.join(sectors)[:size]


def _same(one: bytes, other: bytes) -> int:
    """Return how many bytes are equal before the first difference."""
    sizes = range(min(len(one), len(other)))
    return bisect_left(sizes, True, key=lambda size: one[: size + 1] != other[: size + 1])

"""The contents of a small backup."""

from random import Random
from zlib import crc32

from msgspec.structs import replace

from tests.support.sqlite.sqlite_files import HARD_STATE, SNAPSHOT, STORED

DATA = Random(1).randbytes(600_000)  # three pieces

BACKUP = replace(
    STORED,
    hard_state=replace(HARD_STATE, is_attached=False),
    entries=[],
    snapshot=replace(SNAPSHOT, data=DATA, checksum=crc32(DATA)),
)

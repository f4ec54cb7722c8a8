"""Checks of SQLite's write-ahead log: finds damage that SQLite ignores, and repairs torn writes.

The log is a file that consists of a header and frames. Each frame contains a changed page of the
database, and the last frame of a transaction commits it. Frames are torn if a power cut interrupted
their transaction. See https://sqlite.org/fileformat2.html#walformat.
"""

import os
import struct
import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import BinaryIO, NamedTuple

from consensual.storage.sqlite.files import sync

_HEADER = struct.Struct('>8I')
"""The log's header: magic number, version, page size, checkpoint count, two salts, two sums."""

_FRAME = struct.Struct('>6I')
"""The header of a frame: page number, size of the database, two salts, two sums."""

_MAGIC = 0x377F0682
"""First word of a log with little-endian checksums. With big-endian checksums it is 1 higher."""

_VERSION = 3007000
"""Second word of every log."""

_WORD_MASK = 0xFFFFFFFF

_SECTOR = 512
"""Bytes of the smallest block that a disk writes as a whole."""

Sums = tuple[int, int]
"""The two words of a checksum. Each checksum in the log also covers everything before it."""


class _Header(NamedTuple):
    """The header of a valid log.

    salts: two numbers that change when SQLite overwrites the log from its start, after a
        checkpoint. Each frame repeats them.
    byte_order: how `struct` has to read the words that a checksum adds up: '<' or '>'.
    sums: the checksum of the header. The checksum of the first frame continues from it.
    """

    page_size: int
    salts: list[int]
    byte_order: str
    sums: Sums


class _Frame(NamedTuple):
    """A changed page, as it was read from the log. It may be damaged.

    number: counted from 1.
    is_current: false for an old frame, from before the last checkpoint, that was not overwritten
        yet. It has other salts than the header of the log.
    is_commit: true for the last frame of a transaction.
    content: the part of the frame that the checksum covers.
    sums: the stored checksum, which covers the header of the log and all frames up to this one.
    """

    number: int
    is_current: bool
    is_commit: bool
    content: bytes
    sums: Sums


def damaged_frame(path: Path) -> int | None:
    """Return the number of the first frame that was damaged after it had been durable.

    SQLite ends its recovery at the first frame with an invalid checksum. That is right for a
    transaction that was torn by a power cut, because it was never acknowledged. But if a later
    transaction follows, the transaction with the invalid frame had been durable. So the frame was
    damaged afterwards, and recovery would silently drop this transaction and all later ones.

    Returns 0 for a damaged header, and None if there is no such damage or no such file.
    Raises `OSError` if the file cannot be read.
    """
    try:
        with path.open('rb') as file:
            return _find_damage(file)
    except FileNotFoundError:
        return None


def has_frame(path: Path) -> bool:
    """Return whether the log has a valid header and is long enough for one frame.

    The frame itself may be torn. Raises `OSError` if the file cannot be read.
    """
    try:
        with path.open('rb') as file:
            header = _read_header(file)
            size = file.seek(0, os.SEEK_END)
    except FileNotFoundError:
        return False
    return header is not None and size >= _HEADER.size + _FRAME.size + header.page_size


def restore_header(path: Path, page_size: int) -> None:
    """Write the header again if it is damaged and can be computed from the first frame.

    After a checkpoint has copied all frames into the main file, SQLite overwrites the log from its
    start. It first writes a new header. If a power cut tears that write, SQLite treats the log as
    empty, and the main file does not show whether it is complete without the log. The frames still
    belong to the old header. So writing that header again undoes the torn write.

    page_size: the page size of the database, in bytes.

    The caller must have opened the database, so that no node writes to the log during this call.
    Raises `OSError` if the log cannot be read or written.
    """
    with path.open('r+b') as file:
        if _read_header(file) is not None:
            return
        file.seek(_HEADER.size)
        frame = file.read(_FRAME.size)
        page = file.read(page_size)
        if len(page) < page_size:
            return
        header = _header_before(frame, page)
        if header is not None:
            file.seek(0)
            file.write(header)
            file.flush()
            sync(file.fileno())


def clear_torn_end(path: Path) -> None:
    """Erase the frames after the last complete transaction, and sync the file.

    Otherwise the next write could be torn at the same place. The old frames would then follow it,
    and `damaged_frame` would report damage. The file keeps its size, because a log that is too
    short for a frame counts as missing. Only the process that has locked the database may call
    this, before its first write.
    """
    with path.open('r+b') as file:
        offsets = _offsets_of_torn_frames(file)
        for offset in offsets:
            file.seek(offset)
            file.write(bytes(_FRAME.size))  # without its salts, a frame is not current any more
        file.flush()
        # Sync even if no frame was torn: the process may have been killed before its last sync. A
        # power cut could then tear that transaction and keep the next one, which looks like damage.
        sync(file.fileno())


def reserve_frames(path: Path, count: int) -> None:
    """Extend the log with zeros as needed to make room for `count` more frames. Raises `OSError`.

    Only the process that has locked the database may call this, between two transactions.
    """
    with suppress(FileNotFoundError), path.open('r+b') as file:
        header = _read_header(file)
        if header is None:
            return
        frame_size = _FRAME.size + header.page_size
        places = (file.seek(0, os.SEEK_END) - _HEADER.size) // frame_size
        file.seek(_HEADER.size + max(0, places - count) * frame_size)
        last_frames = _frames(file, header.page_size, header.salts)
        free = sum(not frame.is_current for frame in last_frames)
        file.seek(0, os.SEEK_END)
        file.write(bytes((count - free) * frame_size))


def _read_header(file: BinaryIO) -> _Header | None:
    """Return the header; None if it is damaged or missing."""
    header = file.read(_HEADER.size)
    if len(header) < _HEADER.size:
        return None
    magic, _, page_size, _, *salts, sum_0, sum_1 = _HEADER.unpack(header)
    byte_order = '>' if magic & 1 else '<'
    sums = _continue_sums((0, 0), header[:24], byte_order)  # without the two sums at the end
    if magic & ~1 != _MAGIC or sums != (sum_0, sum_1):
        return None
    return _Header(page_size, salts, byte_order, sums)


def _header_before(frame: bytes, page: bytes) -> bytes | None:
    """Return the header of a log that begins with this frame; None if the frame is damaged.

    The checksum of a frame continues from that of the header, so computing it backwards gives the
    header's checksum. That yields the only unknown word of the header, the number of checkpoints,
    and verifies the other words.

    frame: the header of the frame.
    """
    # SQLite uses the byte order of the machine that writes the log.
    magic, byte_order = (_MAGIC, '<') if sys.byteorder == 'little' else (_MAGIC + 1, '>')
    *_, salt_0, salt_1, sum_0, sum_1 = _FRAME.unpack(frame)
    sums = _reverse_sums((sum_0, sum_1), frame[:8] + page, byte_order)
    before_salts = _reverse_sums(sums, frame[8:16], byte_order)
    before_count = _continue_sums((0, 0), struct.pack('>2I', magic, _VERSION), byte_order)
    count = before_salts[1] - before_count[1] - before_salts[0] & _WORD_MASK
    checkpoints = int.from_bytes(count.to_bytes(4, sys.byteorder))  # the header is big-endian
    header = _HEADER.pack(magic, _VERSION, len(page), checkpoints, salt_0, salt_1, *sums)
    return header if _continue_sums((0, 0), header[:24], byte_order) == sums else None


def _find_damage(file: BinaryIO) -> int | None:
    """Return the result of `damaged_frame` for an open log."""
    header = _read_header(file)
    if header is None:
        # SQLite syncs the header before it writes a frame. So if a frame exists, a header was
        # durable, and `restore_header` has not found it: the first frame is damaged, too. Without a
        # frame, the header was torn by a power cut.
        return 0 if _has_content(file) else None
    sums = header.sums
    frames = _frames(file, header.page_size, header.salts)
    for frame in frames:
        if not _is_intact(frame, sums, header):
            # The log ends here, unless a later transaction follows: then this frame was damaged.
            is_damage = _has_second_transaction(chain([frame], frames), sums, header)
            return frame.number if is_damage else None
        sums = frame.sums
    return None


def _is_intact(frame: _Frame, sums: Sums, header: _Header) -> bool:
    """Return whether a frame is current, and its checksum follows from the preceding `sums`."""
    return frame.is_current and frame.sums == _continue_sums(sums, frame.content, header.byte_order)


def _offset_of(frame: _Frame, header: _Header) -> int:
    return _HEADER.size + (frame.number - 1) * (_FRAME.size + header.page_size)


def _offsets_of_torn_frames(file: BinaryIO) -> list[int]:
    """Return the offsets of the current frames after the last complete transaction."""
    header = _read_header(file)
    if header is None:
        return []
    sums = header.sums
    is_valid = True  # false from the first invalid frame on: a checksum covers all frames before it
    torn: list[int] = []
    for frame in _frames(file, header.page_size, header.salts):
        is_valid = is_valid and _is_intact(frame, sums, header)
        sums = frame.sums
        if is_valid and frame.is_commit:
            torn.clear()  # the frames up to here belong to complete transactions
        elif frame.is_current:
            torn.append(_offset_of(frame, header))
    return torn


def _has_content(file: BinaryIO) -> bool:
    """Return whether the rest of the file contains anything other than preallocated zeros."""
    while block := file.read(1 << 16):
        if any(block):
            return True
    return False


def _frames(file: BinaryIO, page_size: int, current_salts: list[int]) -> Iterator[_Frame]:
    """Yield all frames of full length from the current position on, valid or not."""
    number = 0
    while True:
        header = file.read(_FRAME.size)
        page = file.read(page_size)
        if len(page) < page_size:
            return
        number += 1
        _, database_size, *salts, sum_0, sum_1 = _FRAME.unpack(header)
        is_current = salts == current_salts
        is_commit = database_size != 0  # other frames have 0 there
        # The salts and the sums are not part of the content that the checksum covers.
        yield _Frame(number, is_current, is_commit, header[:8] + page, (sum_0, sum_1))


def _has_second_transaction(frames: Iterator[_Frame], sums: Sums, header: _Header) -> bool:
    """Return whether a transaction ends among these frames, and a current frame follows it.

    sums: the checksum before the first of the frames.
    """
    for frame in frames:
        if _ends_transaction(frame, sums, header):
            return any(later.is_current for later in frames)
        sums = frame.sums
    return False


def _ends_transaction(frame: _Frame, sums: Sums, header: _Header) -> bool:
    """Return whether a frame is certainly the last one of a current transaction.

    In every 64th frame, a sector ends between the commit mark and the salts. A power cut can leave
    the mark of an old frame beside new salts, so there the checksum must confirm the mark.
    """
    if not (frame.is_current and frame.is_commit):
        return False
    salts_offset = _offset_of(frame, header) + 8
    is_split = salts_offset % _SECTOR == 0
    return not is_split or _is_intact(frame, sums, header)


def _continue_sums(sums: Sums, content: bytes, byte_order: str) -> Sums:
    """Extend the checksum `sums`, which covers everything before, by this content."""
    sum_0, sum_1 = sums
    for first, second in struct.iter_unpack(f'{byte_order}2I', content):
        sum_0 = sum_0 + first + sum_1 & _WORD_MASK
        sum_1 = sum_1 + second + sum_0 & _WORD_MASK
    return sum_0, sum_1


def _reverse_sums(sums: Sums, content: bytes, byte_order: str) -> Sums:
    """Undo `_continue_sums`: return the checksum as it was before this content was added."""
    sum_0, sum_1 = sums
    for first, second in reversed([*struct.iter_unpack(f'{byte_order}2I', content)]):
        sum_1 = sum_1 - second - sum_0 & _WORD_MASK
        sum_0 = sum_0 - first - sum_1 & _WORD_MASK
    return sum_0, sum_1

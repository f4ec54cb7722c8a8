"""Time zone data in two versions, between which the zone 'Coast' stops changing its clocks."""

import struct
import zoneinfo
from contextlib import contextmanager
from datetime import datetime

OLD_RULE, NEW_RULE = 'PST8PDT,M3.2.0,M11.1.0', 'MST7'


def write_zone(directory, rule):
    """Write a TZif file without transitions, whose footer has the rule (RFC 8536 §3.3)."""
    block = struct.pack('>5s15x6l6x4s', b'TZif2', 0, 0, 0, 0, 1, 4, b'UTC')
    directory.mkdir(exist_ok=True)
    (directory / 'Coast').write_bytes(2 * block + f'\n{rule}\n'.encode())


@contextmanager
def using_zone(directory, rule):
    """Give this process the zone, in addition to its other time zone data."""
    write_zone(directory, rule)
    before = zoneinfo.TZPATH
    zoneinfo.reset_tzpath([directory, *before])
    zoneinfo.ZoneInfo.clear_cache(only_keys=['Coast'])
    try:
        yield
    finally:
        zoneinfo.reset_tzpath(before)
        zoneinfo.ZoneInfo.clear_cache(only_keys=['Coast'])


def winter_morning():
    """Return a date whose offset is -08:00 under the old rule, and -07:00 under the new one."""
    return datetime(2037, 12, 15, 9, tzinfo=zoneinfo.ZoneInfo('Coast'))

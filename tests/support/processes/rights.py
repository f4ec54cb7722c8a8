"""Checks whether the tests may change networks and mounts. In containers, root often may not."""

from pathlib import Path

NET_ADMIN, SYS_ADMIN = 12, 21
"""Bits of Linux capabilities: to change networks, and to mount file systems."""

STATUS = Path('/proc/self/status')


def reason_to_skip(*needed: int) -> str:
    """Return why a test that needs these capabilities is skipped, or '' if it is not."""
    lines = STATUS.read_text(encoding='ascii').splitlines() if STATUS.exists() else []
    masks = [int(line.split()[1], 16) for line in lines if line.startswith('CapEff:')]
    if masks and all(masks[0] >> bit & 1 for bit in needed):
        return ''
    return 'the tests may not change networks or mounts: on Linux, root may, outside of containers'

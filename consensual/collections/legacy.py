"""What a `Queue` does for log entries of earlier protocol versions, which must replay exactly."""

from consensual import context


def has_ledger() -> bool:
    """Return whether the present command may write to the `Ledger`: from protocol version 4 on."""
    return context().protocol_version >= 4

"""The limit of open files (`ulimit -n`), which also limits the connections of a node."""

from contextlib import suppress

MACOS_LIMIT = 10_240
"""The highest soft limit that macOS accepts if there is no hard limit. See `OPEN_MAX` in its manual
page setrlimit(2)."""


def raise_file_limit() -> None:
    """Raise the soft limit of this process to the hard one. Does nothing on Windows.

    Many systems start programs with a soft limit of 1,024, because select(2) cannot handle more
    files. asyncio does not use select(2) on these systems. See systemd.exec(5), `LimitNOFILE=`.
    """
    try:
        import resource  # noqa: PLC0415 - missing on Windows
    except ImportError:
        return
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == hard:
        return
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    except (ValueError, OSError):  # macOS refuses an unlimited soft limit
        if soft < MACOS_LIMIT:
            with suppress(ValueError, OSError):  # the node also runs with the present limit
                resource.setrlimit(resource.RLIMIT_NOFILE, (MACOS_LIMIT, hard))

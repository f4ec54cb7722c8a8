"""Names and limits of the commands that all nodes have from protocol version 3 on.

See `schedule.scheduler`. Clients need this module, too.
"""

PREFIX = '@consensual.'
"""Begins the name of each command that a node has without any state machine."""

RUN_DUE = f'{PREFIX}run_due'
OPEN_LEASE = f'{PREFIX}open_lease'
RENEW_LEASES = f'{PREFIX}renew_leases'
END_LEASE = f'{PREFIX}end_lease'

AT_LEASE_END = f'{PREFIX}at_lease_end '
"""With the name of a command, this is a name in a schema: that command runs when a lease ends.

No entry has such a name. So the log says which handlers run, and not the version of each node.
"""

MAX_SECONDS = 1e9
"""The longest delay of a timer, and the longest `ttl` of a lease: about 32 years."""

MAX_LEASES = 100_000
"""Maximum number of leases that have not ended."""

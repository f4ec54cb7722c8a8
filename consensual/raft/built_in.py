"""Names and limits of the commands that all nodes have from protocol version 3 on.

See `schedule.scheduler`. Clients need this module, too.
"""

from msgspec import Struct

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

ADDED_COMMANDS = (
    ('leave_queue', {'request': 3, 'lease_ended': 3, 'wake': 3, 'job': 3}),
    ('base64_put', {'@quota': 3, '@retention': 3, '@alarm': 3}),
)
"""For `Lock` and `KeyValueStore`: a command by which a machine that is built on it is recognised,
and the protocol versions of its later commands. Each further name must begin with '@', because a
user's machine may have any other."""

URGENT_COMMANDS = {
    OPEN_LEASE: (RENEW_LEASES, END_LEASE),
    'join_queue': ('renew', 'release'),  # `leave_queue` must not overtake what it undoes
    'base64_put': ('keep_alive', 'revoke', 'compact'),
}
"""The library's commands that count as `CommandHandler.urgent`, also if a user has wrapped them.
Each key is a command by which their state machine is recognised. All may have a common prefix."""

DESCRIBE_HANDLERS = f'{PREFIX}handlers'
"""A local query that each node has. It returns `HandlerFacts` by command name."""

HAS_ROOM = '@quota.has_room'
"""A query of a replicated object: whether its parts are within their quota."""

BEYOND_QUOTA = '{"name":"consensual.QuotaExceeded","args":[],"attributes":{}}'
"""`ProcessorFailed.declared` of a command that was not applied, because its condition has found the
quota used up. No class of a user has that name."""


class HandlerFacts(Struct, frozen=True):
    """What a client must know of a handler before it relies on a ready state machine.

    release, at_lease_end: see `CommandHandler`.
    is_users: the application has written or wrapped the function.
    """

    release: int
    at_lease_end: bool
    is_users: bool

"""Batches: commands that follow each other in one session share one entry of the log.

A batch is replicated and stored as one entry, which is cheaper. It means exactly the same as its
commands in entries of their own. So each command keeps its number in its session (see `sessions`),
and a retry can be in another batch, or in none. Example: commands 7 and 8 of session 10 become::

    Command(session=10, sequence=7, lowest_pending=5, action='@batch', parameters=
        *["put","delete"]
        {"key":"a","value":1}
        {"key":"b"}
    )

The first line has the command names, and each further line the parameters of one command. No JSON
text starts with `BATCH_MARK`, so a user's command is never mistaken for a batch, whatever its name
is.

Nodes write batches only once the cluster uses protocol version 2 (`consensual 2`) or later; see
`versions`.
"""

from collections.abc import Iterable

from msgspec import json

from consensual.raft.core.log import BATCH_MARK, Command, OpenSession

ACTION = '@batch'
"""The command name of a batch, for people who read a log."""

MAX_LENGTH, MAX_SIZE = 256, 24 << 10
"""Maximum number of commands in a batch, and maximum number of characters in all their parameters.

An entry is never split: even a slow link must carry it in one message, over HTTP in one frame.
"""

Proposal = Command | OpenSession

_encode = json.Encoder().encode
_decode_names = json.Decoder(list[str]).decode


def pack(
    payloads: Iterable[Proposal], max_length: int = MAX_LENGTH, max_size: int = MAX_SIZE
) -> list[Proposal]:
    """Return the payloads in the same order, with batches instead of consecutive commands."""
    groups: list[list[Command] | Proposal] = []
    group: list[Command] = []
    size = 0
    expected = None
    for payload in payloads:
        # A command in session 0 is a marker, which is never applied; see
        # `driver.checks.verification`.
        if type(payload) is not Command or not payload.session:
            groups.append(payload)
            expected = None
            continue
        size += len(payload.parameters)
        # If the command continues the group, these are the numbers of the group's first command.
        numbers = payload.session, payload.lowest_pending, payload.sequence - len(group)
        if numbers != expected or size > max_size or len(group) == max_length:
            size = len(payload.parameters)
            group = []
            expected = payload.session, payload.lowest_pending, payload.sequence
            groups.append(group)
        group.append(payload)
    return [_join(each) if isinstance(each, list) else each for each in groups]


def _join(commands: list[Command]) -> Command:
    first = commands[0]
    if len(commands) == 1:
        return first
    lines = [BATCH_MARK + _encode([command.action for command in commands]).decode()]
    # In JSON text, a line break can only be white space.
    lines += [command.parameters.replace('\n', ' ') for command in commands]
    return Command(first.session, first.sequence, first.lowest_pending, ACTION, '\n'.join(lines))


def split(command: Command) -> tuple[list[str], list[str]]:
    """Return the names and the parameters of the commands in an entry, which may be a batch."""
    if not command.parameters.startswith(BATCH_MARK):
        return [command.action], [command.parameters]
    first_line, *texts = command.parameters.split('\n')
    return _decode_names(first_line.removeprefix(BATCH_MARK)), texts


def unpack(command: Command) -> list[Command]:
    """Return the commands in an entry, which may be a batch."""
    return [
        Command(command.session, sequence, command.lowest_pending, name, text)
        for sequence, (name, text) in enumerate(zip(*split(command), strict=True), command.sequence)
    ]

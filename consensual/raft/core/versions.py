"""The program in use: what all members of a cluster understand (docs/design.md §4).

A `Program` describes a version of the code: the release of this library, and the user's commands
and state. Members may run different programs during an upgrade. The log names one as "in use", so
every node does the same at the same entry, even if its own program could do more.

Example: a, b and c are upgraded one after the other from P to Q, which adds a command. Each line is
a configuration in the log::

    voters a, b, c    program P    a, then b and c are started with Q
    voters a, b, c    program Q    all of them have reported Q: now the new command is accepted

Every later configuration repeats the program, and a new program always contains the one before. So
a node that understands the latest one understands the whole log. See `compatibility` for what
"contains" means, and `upgrades` for when a program comes into use.

The one exception is a whole command. Only a log entry with that command needs it, so a node without
it runs until it meets such an entry. In the example, all nodes can go back to P until the new
command is called. The log keeps naming the command, so that its types never change.
"""

from collections.abc import Collection
from functools import lru_cache

from msgspec import Struct
from msgspec.structs import replace

from consensual.raft.schema import compatibility

RELEASE = 3
"""The number of this release. `consensual N` names all that release N changes in messages, entries,
state and files."""

OPTIONAL_COMMANDS = ENVIRONMENTS = 3
"""The first release that runs without a command in use, and that has `Program.environment`."""


class Program(Struct, frozen=True, array_like=True, gc=False):
    """What a node understands, or what is in use.

    release: the release of this library; it includes all earlier ones. Release 1 does not know this
        record: while a node of that release may be a member, no program is in use.
    shape: the commands and the state of the user's program, as `compatibility` describes them.
    changes: the user's names for changes in what commands do, sorted; see `Context.changes`.
    environment: settings of a process that change what commands compute, such as its `decimal`
        context; '' for the defaults. All nodes adopt those of the first program in use.
    """

    release: int = RELEASE
    shape: str = ''
    changes: tuple[str, ...] = ()
    environment: str = ''


@lru_cache(16)
def changes_of(program: Program | None) -> frozenset[str]:
    """Return `Context.changes`: the user's changes, and `consensual N` for each release from 2."""
    if program is None:
        return frozenset()
    releases = (f'consensual {number}' for number in range(2, program.release + 1))
    return frozenset([*releases, *program.changes])


def find_missing(program: Program | None, used: Program | None) -> str:
    """Return a readable name of something that `used` has and `program` lacks; '' if nothing."""
    if used is None or program == used:
        return ''
    if program is None or program.release < used.release:
        return f'consensual {used.release}'
    if changes := [name for name in used.changes if name not in program.changes]:
        return f'the change {changes[0]!r}'
    return compatibility.find_missing(program.shape, used.shape)


def find_incompatible(program: Program | None, used: Program | None) -> str:
    """Like `find_missing`, but only what keeps a node with `program` from running."""
    return find_missing(program and _with_commands(program, used), used)


def _with_commands(program: Program, used: Program | None) -> Program:
    """Return `program` as if it had the commands in use that it can run without."""
    if used is None or program.release < OPTIONAL_COMMANDS:
        return program
    return replace(program, shape=compatibility.add_commands(program.shape, used.shape))


def extend(used: Program | None, program: Program) -> Program:
    """Return the record to write to the log when `program` comes into use after `used`.

    The result equals `used` if `program` adds nothing to it; see `shapes.activate_schema`.
    """
    if used is None:
        used = Program(environment=program.environment if program.release >= ENVIRONMENTS else '')
    shape = compatibility.activate_schema(
        compatibility.add_commands(program.shape, used.shape), used.shape
    )
    return Program(program.release, shape, program.changes, used.environment)


@lru_cache(16)
def has_all(used: Program | None, program: Program | None) -> bool:
    """Return whether `used`, the program in use, has everything that `program` has."""
    if used is None or program is None:
        return used is program
    return extend(used, program) == used


def smallest(
    programs: Collection[Program], used: Program | None, environment: str = ''
) -> Program | None:
    """Return the program that all `programs` contain, with the lowest of their releases.

    It has the commands that all of them have, and those in use. The rest comes from the program
    that all the others contain. Returns None if there is no such program. Example: only P has the
    attribute `a`, and only Q has the attribute `b`.

    used: the program in use. Returns None, too, if the result would lack a part of `used`.
    environment: that of the node which proposes the result.
    """
    release = min(program.release for program in programs)
    programs = [_with_commands(program, used) for program in programs]
    common = frozenset.intersection(*(compatibility.commands_of(each.shape) for each in programs))
    # The fewest commands first: release 2 arrives at the same text, and can request the result.
    for program in sorted(programs, key=lambda each: len(compatibility.commands_of(each.shape))):
        shape = compatibility.keep_commands(program.shape, common)
        candidate = extend(used, Program(release, shape, program.changes, environment))
        if not any(find_missing(other, candidate) for other in programs):
            return None if find_missing(candidate, used) else candidate
    return None

"""A backup of a replicated object as `consensual state` prints it, and `migrate_backup` edits it.

Unlike in a snapshot, each part is inside of its holder, and the key of a timer is as the command
has passed it. Locks, leases and the quota are left out. No class of the application is needed.
"""

from collections.abc import Container
from typing import Any

from msgspec import Struct, json, to_builtins

from consensual.objects.codec.arguments import split_flag
from consensual.raft.backup_contents import BackupContents
from consensual.raft.schedule.state import Timer

JsonObject = dict[str, Any]

OWN_SNAPSHOT = '$snapshot'
"""The only attribute of an object whose own `snapshot` returns something other than a dict."""


class StoredTimer(Struct, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """A timer of the object.

    time: when it is due; see `Context.time`.
    set_by: the path of the part to which the key belongs, unless that is the part of the command.
    """

    time: float
    key: str | None = None
    command: str
    arguments: Any
    set_by: str | None = None

    @property
    def part(self) -> str:
        """The path of the part that has the command; '' for the object itself."""
        return self.command.rpartition('.')[0]

    @property
    def scoped_key(self) -> str | None:
        """The key in the schedule; see `Context.call_later`."""
        scope = self.part if self.set_by is None else self.set_by
        return f'{scope}\0{self.key}' if scope and self.key else self.key


def is_object(contents: BackupContents) -> bool:
    """Return whether the state is that of an `ObjectMachine`."""
    state = contents.state
    return isinstance(state, dict) and state.keys() >= {'has_initial_state', 'parts', 'locks'}


def read_attributes(contents: BackupContents) -> JsonObject:
    """Return the attributes of the object. They share their values with `contents`."""
    components = contents.state['parts']
    own = components.get('', {})
    if not isinstance(own, dict):
        own = {OWN_SNAPSHOT: own}
    parts = {prefix.removesuffix('.'): part for prefix, part in components.items() if prefix}
    return {**own, **parts}


def take_timers(contents: BackupContents) -> list[JsonObject]:
    """Return the application's timers in their order, and remove them from the schedule."""
    schedule = contents.schedule
    attributes = read_attributes(contents) if is_object(contents) else {}
    timers = []
    built_in = []
    while (timer := schedule.next_timer) is not None:
        schedule.remove_timer(timer)
        if timer.action.startswith('@'):
            built_in.append(timer)
        else:
            timers.append(_describe(timer, attributes))
    for timer in built_in:
        schedule.set_timer(timer.time, timer.key, timer.action, timer.text)
    return timers


def _describe(timer: Timer, attributes: Container[str]) -> JsonObject:
    text, _ = split_flag(timer.text)
    stored = StoredTimer(
        time=timer.time, key=timer.key, command=timer.action, arguments=json.decode(text)
    )
    if timer.key is not None:
        scope, _, key = timer.key.partition('\0')
        is_key_of_part = bool(key) and scope.partition('.')[0] in attributes
        if is_key_of_part:
            stored.key = key
        else:
            scope = ''
        if scope != stored.part:
            stored.set_by = scope
    return {**to_builtins(stored), 'key': stored.key}

"""Checks whether the cluster understands a command before it is sent (docs/design.md §4).

A command must not enter the log before the programs of all members have it: a member without it
would stop. The log records what all of them have: the *program in use*; see `core.program`.
"""

from typing import Optional

from consensual.raft.core import shapes
from consensual.raft.core.program import changes_of, find_missing, has_all
from consensual.raft.core.state import ConfigurationEntry
from consensual.raft.driver.member_reports import MemberReports
from consensual.raft.driver.runtime import RaftRuntime
from consensual.raft.errors import NotInUse


class CommandCheck:
    """Adapts commands to the program in use, or refuses them, from a node's start to its stop."""

    def __init__(self, runtime: RaftRuntime, reports: MemberReports) -> None:
        self._runtime = runtime
        self._reports = reports
        self._processors = processors = runtime.applier.processors
        self._complete: Optional[ConfigurationEntry] = None  # the last one for which `has_all` held
        self._plain = frozenset(
            name for name, processor in processors.items() if not hasattr(processor, 'complete')
        )

    @property
    def as_they_are(self) -> frozenset[str]:
        """The names of commands for which `fit` changes nothing now."""
        return self._plain if self.has_all else frozenset()

    @property
    def has_batches(self) -> bool:
        """Whether all members understand batches; see `core.command_batches`."""
        used = self._runtime.state.committed_configuration.change.program
        return 'consensual 2' in changes_of(used)

    @property
    def has_all(self) -> bool:
        """Whether everything that this node understands is in use, so that any command fits."""
        # The latest configuration may be rolled back, and then a command would reach members that
        # do not understand it.
        committed = self._runtime.state.committed_configuration
        if committed is not self._complete and (
            committed.index and has_all(committed.change.program, self._runtime.settings.program)
        ):
            self._complete = committed
        return committed is self._complete

    def fit(self, action: str, text: str) -> str:
        """Return `text`, the parameters as JSON, in a form that all members understand.

        Raises `NotInUse` if there is no such form, as far as this node knows; see `is_certain`.
        Raises `ValueError` if the parameters do not fit their types.
        """
        committed = self._runtime.state.committed_configuration
        used = committed.change.program
        processor = self._processors.get(action)
        if processor is None:  # such as the marker of `verification`, which is not applied
            return text
        if used is not None and (complete := getattr(processor, 'complete', None)) is not None:
            text = complete(text)  # adds the defaults, or each node would compute its own
        if self.has_all:
            return text
        needed = getattr(processor, 'release', 1)  # see `ports.Processor` for these attributes
        if not committed.index or needed > (1 if used is None else used.release):
            raise NotInUse(f'consensual {needed}')
        if used is None:
            return text
        narrow = getattr(processor, 'narrow', None)
        if narrow is not None:
            return narrow(text, used.shape)  # type: ignore[no-any-return]
        # A shape describes only the user's commands, so do not look for a built-in command in it.
        name, own = shapes.describe_names([action]), self._runtime.settings.program
        is_described = own is not None and not shapes.find_missing(own.shape, name)
        if is_described and (missing := shapes.find_missing(used.shape, name)):
            raise NotInUse(missing)
        return text

    @property
    def rounds(self) -> int:
        """How many times this node has collected the members' reports; for `is_certain`."""
        return self._reports.rounds

    def is_certain(self, since: int) -> bool:
        """Return whether this node knows the latest program in use.

        After a start, it does not know yet what the leader has committed meanwhile.

        since: `rounds` when the call arrived.
        """
        state, leader = self._runtime.state, self._runtime.find_leader()
        if self._reports.rounds <= since or leader is None or leader not in self._reports.latest:
            return False
        report = self._reports.latest[leader]
        return not report.error and state.commit_index >= report.status['commit_index']

    def is_coming(self) -> bool:
        """Return whether the leader is about to bring this node's program into use.

        All members must have it, none with `hold`. A new release does not count: it can take a day.
        """
        own, used = self._runtime.settings.program, self._runtime.state.latest_configuration
        in_use = used.change.program
        return (
            own is not None
            and in_use is not None
            and in_use.release == own.release
            and not any(
                report.is_held or find_missing(report.program, own)
                for report in self._reports.latest.values()
            )
        )

    def explain(self, action: str, missing: NotInUse) -> NotInUse:
        """Return the error for the caller, which names the members that lack something."""
        own = self._runtime.settings.program
        behind = [
            member.id
            for member, report in self._reports.latest.items()
            if report.error or find_missing(report.program, own)
        ]
        reason = (
            f'start the newest version on {", ".join(sorted(behind))}'
            if behind
            else 'all members have it, and `consensual upgrade` brings it into use'
        )
        return NotInUse(
            f'{action!r} was not applied, because {missing} is not in use yet: {reason}'
        )

"""`Rollout`: reports the progress of a rolling upgrade, for the command line.

This module changes nothing. `core.upgrades` decides when a version is activated.
"""

from collections.abc import Mapping

from msgspec import Struct

from consensual.raft.core.versions import Program, find_missing, smallest


class MemberVersion(Struct, frozen=True):
    """The version that a member runs, and whether it was started with `hold`."""

    program: Program | None = None
    is_held: bool = False


class Rollout:
    """Compares the versions of the members with each other, and with the active one.

    Example: a and b have the new feature flag 'fee', and c does not. Then `has_new_application` is
    true, and c lacks "the change 'fee'".

    active: the active version; None if it is not known, or if the log names none.
    members: their versions by URL. Those without a `program` are left out.
    """

    def __init__(self, active: Program | None, members: Mapping[str, MemberVersion]) -> None:
        self.active = active
        self.is_held = any(member.is_held for member in members.values())
        self._programs = {url: it.program for url, it in members.items() if it.program is not None}
        self._applications = {url: self._activated(it) for url, it in self._programs.items()}

    def _activated(self, program: Program) -> Program | None:
        """Return what would be active if all members had this version of the application.

        The protocol version stays as it is, so a new release alone makes no difference.
        """
        if self.active is None:
            return None
        return smallest([program], self.active, protocol=self.active.release) or self.active

    def knows(self, url: str) -> bool:
        """Return whether a member has reported its version."""
        return url in self._programs

    @property
    def has_new_application(self) -> bool:
        """Whether a member has a version of the application that is not active."""
        return any(each != self.active for each in self._applications.values())

    def find_missing_release(self, url: str) -> str:
        """Return the protocol version that another member has and this one lacks; '' if none."""
        newest = max(program.release for program in self._programs.values())
        return f'protocol version {newest}' if self._programs[url].release < newest else ''

    def find_missing_application(self, url: str) -> str:
        """Return an application feature that another member has but this member lacks, or ''."""
        own = self._applications[url]
        newer = (each for each in self._applications.values() if each != self.active)
        return next(filter(None, (find_missing(own, each, 'new') for each in newer)), '')

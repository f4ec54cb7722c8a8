"""Upgrades: when a program comes into use (docs/design.md §4).

A program is a version of the code: a release of this library, and the user's commands and state. It
is "in use" once the log names it; see `program`. The leader's driver asks all members which
programs they run, and passes the answers to `handle_reports`.
"""

from collections.abc import Collection

from msgspec.structs import replace

from consensual.raft.core import joint
from consensual.raft.core.commitment import has_committed_in_own_term
from consensual.raft.core.effects import INFO
from consensual.raft.core.events import MemberProgram, ProgramsReported
from consensual.raft.core.roles import Leader
from consensual.raft.core.state import State
from consensual.raft.core.versions import Program, smallest
from consensual.raft.errors import NotInUse

UPGRADE_DELAY = 24 * 3600.0
"""Seconds for which every member must have run before a new release comes into use by itself."""

REQUEST = 'upgrade'
"""The name of the change if the leader brings a program into use without a request."""


def handle_reports(state: State, event: ProgramsReported) -> None:
    """Bring a program into use if all members understand it, and if it is due.

    The reports count only for the configuration for which they were collected: a member that was
    added since may have an earlier program. So may a node that is about to be added. A removed
    leader upgrades nothing, because its own program may lack what the members' programs have.
    """
    leader, latest = state.role, state.latest_configuration
    if (
        not isinstance(leader, Leader)
        or not state.is_open
        or not latest.configuration.is_voter(state.me)
        or (leader.attachment is not None and leader.attachment.identified)
        or latest.index != event.configuration_index
        or latest.index > state.commit_index
        or latest.configuration.is_joint
        or not has_committed_in_own_term(state, leader)
        or any(member.incarnation not in event.reports for member in latest.configuration.members)
    ):
        return
    reports = event.reports.values()
    (request, requested), leader.upgrade = leader.upgrade or (REQUEST, None), None
    proposal = requested or state.settings.program or Program()
    program = choose_version(latest.change.program, reports, requested, proposal.environment)
    if requested is not None and program != requested:
        # Example: a member was started with an earlier program since the operator looked.
        text = 'the programs of the members have changed meanwhile: look at them, then try again'
        joint.fail_change(leader, request, NotInUse, text)
        request = REQUEST
    if program is not None:
        state.log_message(INFO, f'{state.id} brings a program into use: {describe(program)}')
        change = replace(latest.change, request=request, failure='', program=program)
        joint.append_change(state, leader, change)


def choose_version(
    used: Program | None,
    reports: Collection[MemberProgram],
    requested: Program | None,
    environment: str = '',
) -> Program | None:
    """Return the program that has to come into use now; None if none has to.

    - The user's part of a program comes into use as soon as all members have it.
    - A new release waits for `UPGRADE_DELAY`, because no member can be downgraded afterwards.
    - If a member was started with `hold`, both wait until an operator requests them.
    - Nothing waits if an operator has requested the program.

    used: the program in use now.
    requested: the program that an operator has requested, if any.
    environment: see `smallest`.
    """
    programs = [report.program for report in reports if report.program is not None]
    if len(programs) < len(reports) or (target := smallest(programs, used, environment)) is None:
        return None
    release = 1 if used is None else used.release
    if requested != target:
        if any(report.is_held for report in reports):
            return None
        is_new = min(report.age for report in reports) < UPGRADE_DELAY
        if target.release > release and is_new:
            if used is None:  # while release 1 is in use, the log cannot name a program
                return None
            target = replace(target, release=release)
    return target if target != used else None


def describe(program: Program | None) -> str:
    """Return the release and the changes of a program as readable text."""
    if program is None:
        return 'consensual 1'
    return ', '.join([f'consensual {program.release}', *map(repr, program.changes)])

"""Makes an edited constructor argument, such as the limit of a `Semaphore`, take effect.

A *setting* is replicated state, so only a command can change it. Its stored value does not show an
edit, because the application may have called that command itself. So each voter announces the
argument that it passes, and the *deployed* argument is the one with the highest generation.

A voter deploys its argument if it passed another one at its previous start, or if all voters pass
it. The second rule is for rollouts that replace nodes: a new node may run the old version.

    event                      a        b        c        limit
    first start                3 (1)    3 (1)    3 (1)    3
    a restarts with 1          1 (2)    3 (1)    3 (1)    1
    b restarts unchanged       1 (2)    3 (1)    3 (1)    1
    resize(5)                  1 (2)    3 (1)    3 (1)    5
    b restarts with 1          1 (2)    1 (2)    3 (1)    5    it is deployed already
    a is rolled back           3 (3)    1 (2)    3 (1)    3

Both the announcement and the command exist in all protocol versions.
"""

from asyncio import Task, get_running_loop, sleep, wait
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from consensual._host.logs import get_logger
from consensual.objects.attributes import Setting
from consensual.objects.machine import ObjectMachine
from consensual.objects.upgrades.announcements import ANNOUNCE, SETTINGS
from consensual.raft.calls.bulk import Round
from consensual.raft.commands.parameters import encode
from consensual.raft.errors import (
    ClusterError,
    ConsensualError,
    InvalidParameters,
    NoLeader,
    OutcomeUnknown,
    ProgramOutdated,
    UnknownAction,
)
from consensual.raft.guards.urls import id_of
from consensual.raft.node import Node, stop_with_error

RETRY_DELAY = 0.1
"""Seconds after a failed attempt, so that an immediate error cannot spin."""

IDLE_WAIT = 3600.0
"""Seconds of one wait for work. An announcement or a membership change ends it at once."""

logger = get_logger()


class Argument(NamedTuple):
    """What a voter passes for a setting, as text. The generation is 0 if it was not deployed."""

    value: str
    generation: int


class Plan(NamedTuple):
    """What a voter has to do.

    arguments: what to announce, by the path of the setting.
    edited: the settings that have to be changed.
    ignored: the settings that differ from their arguments, for an unknown reason.
    """

    arguments: dict[str, Argument]
    edited: list[Setting]
    ignored: list[Setting]


def find_settings(machine: ObjectMachine) -> Iterator[Setting]:
    """Yield the settings of all parts."""
    for attributes in machine.components.values():
        yield from attributes.find_settings()


class SettingsKeeper:
    """Announces the arguments of a node, and deploys them when they are due.

    timeout: seconds for each step.
    unannounced: by path, the arguments that all voters are known to have passed, although they have
        not announced them.
    """

    def __init__(
        self, node: Node, machine: ObjectMachine, *, timeout: float, unannounced: Mapping[str, str]
    ) -> None:
        self._unannounced = unannounced
        self._node = node
        self._node_id = id_of(node.url)
        self._machine = machine
        self._timeout = timeout
        self._task: Task[None] | None = None
        self._has_given_up = False

    async def catch_up(self) -> None:
        """Wait until nothing is due, and keep watching until the node stops.

        Call this once the node has caught up. Raises `NoLeader` after the timeout. Stops the node
        with `ProgramOutdated` if an argument that cannot change was edited.
        """
        if not any(find_settings(self._machine)):
            return
        if self._task is None or self._task.done():
            self._refuse_fixed_edits()
            self._has_given_up = False
            self._task = get_running_loop().create_task(self._run())
        await self._node.client_sessions.wait_while(self._has_work, self._timeout)
        if self._has_work():
            raise NoLeader(
                f'the settings of {self._node_id} were not stored within {self._timeout:g} s'
            )

    def cancel(self) -> None:
        """Stop watching."""
        if self._task is not None:
            self._task.cancel()

    async def wait_stopped(self) -> None:
        """After the node has stopped, wait for the task to end."""
        task = self._task
        self._task = None
        if task is not None and not task.get_loop().is_closed():
            await wait([task])

    def _refuse_fixed_edits(self) -> None:
        announced = self._read_announcements()
        for setting in find_settings(self._machine):
            deployed = _find_deployed(announced.get(setting.path, {}).values())
            is_edited = bool(deployed) and str(setting.passed) not in deployed
            if is_edited and setting.command is None and setting.stored != setting.passed:
                error = ProgramOutdated(
                    f'{setting.path} cannot change from {setting.stored!r} to {setting.passed!r}: '
                    f'pass {setting.stored!r} again, and add another part for the new value'
                )
                stop_with_error(self._node, error)
                raise error

    async def _run(self) -> None:
        sessions = self._node.client_sessions
        with suppress(ConsensualError):  # the node has stopped
            while True:
                while not self._has_work():
                    await sessions.wait_while(lambda: not self._has_work(), IDLE_WAIT)
                try:
                    await self._deploy()
                except (ClusterError, OutcomeUnknown):
                    await sleep(RETRY_DELAY)
                except (InvalidParameters, UnknownAction) as error:  # a subclass has other commands
                    self._report_refusal(error)
                    self._has_given_up = True
                    sessions.recheck()

    def _has_work(self) -> bool:
        return not self._has_given_up and self._make_plan() is not None

    async def _deploy(self) -> None:
        await self._node.ensure_linearizable(timeout=self._timeout)
        if (plan := self._make_plan()) is None:
            return
        commands: list[tuple[str, Any]] = [
            (it.command, {it.name: it.passed}) for it in plan.edited if it.command is not None
        ]
        texts = [f'{path} {it.generation} {it.value}' for path, it in plan.arguments.items()]
        commands.append((ANNOUNCE, {'node': self._node_id + SETTINGS, 'commands': texts}))
        # One round, so that a crash does not leave a change without its announcement.
        round_ = Round([action for action, _ in commands], [encode(*each) for each in commands])
        await self._node.client_sessions.send_round(round_, self._timeout)

        for setting, outcome in zip(plan.edited, round_.outcomes, strict=False):
            if outcome.error is not None:
                self._report_refusal(outcome.error)
                continue
            logger.info(
                '%s has changed %s from %r to %r, because its argument was edited',
                self._node_id,
                setting.path,
                setting.stored,
                setting.passed,
            )
        for setting in plan.ignored:
            logger.warning('%s', _explain_difference(setting))

    def _report_refusal(self, error: ConsensualError) -> None:
        logger.error(
            '%s could not apply an edited setting, so change it by a command of your own: %s',
            self._node_id,
            error,
        )

    def _read_announcements(self) -> dict[str, dict[str, Argument]]:
        """Return the arguments by the path of their setting, and then by node id."""
        announced = {
            path: {node_id: Argument(value, 1) for node_id in self._node.client_sessions.voters}
            for path, value in self._unannounced.items()
        }
        for node_id, texts in self._machine.programs.settings.items():
            for text in texts:
                path, generation, value = text.split(' ', 2)
                announced.setdefault(path, {})[node_id] = Argument(value, int(generation))
        return announced

    def _make_plan(self) -> Plan | None:
        """Return None if there is nothing to do."""
        machine = self._machine
        voters = self._node.client_sessions.voters
        is_ready = machine.has_active_version and machine.has_initial_state
        if not is_ready or self._node_id not in voters:
            return None
        others = set(voters) - {self._node_id}
        announced = self._read_announcements()
        plan = Plan({}, [], [])
        has_news = False
        for setting in find_settings(machine):
            by_node = announced.get(setting.path, {})
            own = by_node.get(self._node_id)
            argument = _choose_argument(setting, own, by_node, others)
            plan.arguments[setting.path] = argument
            has_news |= argument != own
            is_deployed_now = argument.generation > _find_latest(by_node.values())
            if is_deployed_now and setting.stored != setting.passed:
                can_change = bool(by_node) and setting.command is not None
                (plan.edited if can_change else plan.ignored).append(setting)
        return plan if has_news else None


def _choose_argument(
    setting: Setting, own: Argument | None, by_node: Mapping[str, Argument], others: Collection[str]
) -> Argument:
    """Return what a voter has to announce. A new generation deploys the argument.

    own: its latest announcement.
    by_node: those of all nodes, including former members.
    others: the ids of the other voters.
    """
    value = str(setting.passed)
    latest = _find_latest(by_node.values())
    is_stored = setting.stored == setting.passed
    is_unchanged = own is not None and own.value == value
    if _find_deployed(by_node.values()) == {value}:
        return own if own is not None and is_unchanged else Argument(value, latest)

    is_edited = own is not None and not is_unchanged
    is_unanimous = all(it in by_node and by_node[it].value == value for it in others)
    is_due = is_edited or is_unanimous or not by_node
    if is_due and (setting.is_active or is_stored):
        return Argument(value, latest + 1)
    if own is not None and is_unchanged:
        return own
    # Example: a has announced 1 first, but the cluster began with the state of b, which passes 3.
    # Both share the generation, so that the argument which prevails is deployed again.
    return Argument(value, latest if is_stored else 0)


def _find_latest(arguments: Collection[Argument]) -> int:
    return max((each.generation for each in arguments), default=0)


def _find_deployed(arguments: Collection[Argument]) -> set[str]:
    """Return the values of the latest generation. Concurrent starts can announce several."""
    latest = _find_latest(arguments)
    return {each.value for each in arguments if each.generation == latest > 0}


def _explain_difference(setting: Setting) -> str:
    text = (
        f'{setting.path} stays {setting.stored!r} although this version passes {setting.passed!r}'
    )
    if setting.command is None:
        return f'{text}. It cannot change, so add another part for the new value'
    return (
        f'{text}: the cluster has no record of an earlier argument, so a command may have changed '
        f'it. If you have edited it, call {setting.command}({setting.name}={setting.passed!r}) '
        'once. Later edits take effect by themselves'
    )

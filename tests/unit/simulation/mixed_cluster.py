"""`MixedCluster`: real nodes with different releases and programs, and what must hold for them."""

import json
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

from consensual.objects.machine import ObjectMachine
from consensual.raft import Context
from consensual.raft.commands.handlers import handler_of
from consensual.raft.core.versions import find_incompatible
from consensual.raft.errors import ProgramOutdated
from consensual.raft.schema.compatibility import commands_of
from consensual.testing.linearizability.history import NotDone, outcome_of
from consensual.testing.simulation.call import Call
from consensual.testing.simulation.network import Network
from consensual.testing.simulation.virtual_clock import VirtualClock
from tests.unit.simulation.installations import VERSIONS, Installation, Life, Version
from tests.unit.simulation.shops import PROGRAMS

NAMES = 'abcd'
"""The nodes."""


class RuleBroken(AssertionError):
    """A history broke a rule. The text has the last steps."""


class MixedCluster:
    """Nodes with a simulated network, to which commands are sent all the time.

    applied: the state and the result after each command, by cluster and index.
    acknowledged, refused: the numbers of commands, as their callers know.
    is_known: a program has been in use in the present cluster.
    trace: what happened.
    failure: the first rule that was broken; '' if none was.
    """

    def __init__(self, seed: int) -> None:
        self.random = Random(f'upgrades {seed}')
        self.clock = VirtualClock()
        self.network = Network(self.clock, seed)
        self.nodes = {name: Installation(name, self.network, self.clock) for name in NAMES}
        self.applied: dict[tuple[str | None, int], str] = {}
        self.acknowledged: set[int] = set()
        self.refused: set[int] = set()
        self.is_known = False
        self.trace: list[str] = []
        self.failure = ''
        self._commands = 0

    # What is observed.

    def note(self, text: str) -> None:
        """Record what happens."""
        self.trace.append(f'{self.clock.now:8.3f} {text}')

    def fail(self, text: str) -> None:
        """Record what breaks a rule. The next step raises it."""
        self.note(f'FAILED: {text}')
        self.failure = self.failure or text

    def check(self) -> None:
        """Raise `RuleBroken` if a rule was broken."""
        for name, life in self.running:
            if life.node.status.failure is not None:
                self.note(f'{name} has stopped: {life.node.status.failure}')
                self.nodes[name].crash()
        self._check_members()
        if self.failure:
            raise RuleBroken('\n'.join([self.failure, *self.trace[-40:]]))

    def _check_members(self) -> None:
        """Check that no node is shut out that never had what is in use."""
        for _, life in self.running:
            self.is_known = self.is_known or life.machine.has_active_version
        if (leader := self.leader) is None:
            return
        change = self.nodes[leader].latest
        incarnations = {member.incarnation for member in change.configuration.members}
        for name, node in self.nodes.items():
            if node.disk.incarnation in incarnations and all(
                find_incompatible(VERSIONS[version], change.program) for version in node.versions
            ):
                self.fail(f'{name} is shut out, and never had {change.program}')

    def _watch(self, name: str, machine: ObjectMachine) -> None:
        """Record each command that a node applies."""
        for action, processor in machine.processors.items():
            machine.processors[action] = self._recorded(name, machine, action, processor)

    def _recorded(self, name: str, machine: ObjectMachine, action: str, processor: Any) -> Any:
        handler = handler_of(processor)

        def apply(parameters: Any, *, context: Context) -> Any:
            try:
                keywords = {'context': context} if handler.takes_context else {}
                result = processor(parameters, **keywords)
            except Exception as error:
                self._record(name, machine, action, context, repr(error))
                raise
            self._record(name, machine, action, context, repr(result))
            return result

        return replace(handler, function=apply)

    def _record(
        self, name: str, machine: ObjectMachine, action: str, context: Context, result: str
    ) -> None:
        life = self.nodes[name].life
        if life is None:
            return
        # States take the most time, and a difference remains. So compare only some of them.
        state = _state_of(machine) if context.index % 4 == 0 else None
        state = json.dumps([action, result, state], sort_keys=True)
        key = life.node.status.cluster_id, context.index
        other = self.applied.setdefault(key, state)
        if state != other:
            self.fail(f'{name} has {state} after entry {context.index}, another node {other}')

    def _handle_error(self, name: str, text: str) -> None:
        """A node may stop only if it lacks something in use."""
        used = self.nodes[name].latest.program
        commands = () if used is None else commands_of(used.shape)
        lacks_command = any(f'no handler for the command {it!r}' in text for it in commands)
        if ProgramOutdated.__name__ not in text and not lacks_command:
            self.fail(f'{name}: {text}')

    # The nodes.

    @property
    def running(self) -> list[tuple[str, Life]]:
        """The nodes that run, with their names."""
        return [(name, node.life) for name, node in self.nodes.items() if node.life is not None]

    @property
    def leader(self) -> str | None:
        """The leader of the latest term."""
        statuses = [(life.node.status, name) for name, life in self.running]
        leaders = [(status.term, name) for status, name in statuses if status.role == 'leader']
        return max(leaders)[1] if leaders else None

    def life_of(self, name: str) -> Life:
        """Return the present run of a node that runs."""
        life = self.nodes[name].life
        assert life is not None, f'{name} does not run'
        return life

    def start(self, name: str, version: Version, *, peers: str = '', hold: bool = False) -> bool:
        """Start a version on a node; return whether it runs."""
        life = self.nodes[name].start(
            version,
            peers=peers,
            hold=hold,
            on_error=lambda text: self._handle_error(name, text),
            watch=self._watch,
        )
        self.clock.run_until(lambda: life.start.is_done, 10.0)
        error = life.start.error
        self.note(f'{name} starts {tuple(version)}{" with hold" * hold}: {error or "yes"}')
        if error is not None:
            self.nodes[name].crash()
            if not isinstance(error, ProgramOutdated):
                self.fail(f'{name} cannot start: {error!r}')
        return error is None

    def run(self, seconds: float) -> None:
        """Let time pass, and send commands."""
        end = self.clock.now + seconds
        while self.clock.now < end:
            if self.running:
                self.send(self.random.choice(self.running)[0])
            self.clock.run(min(0.4, end - self.clock.now + 0.001))

    def wait(self, what: str, is_true: Callable[[], bool], seconds: float = 60.0) -> None:
        """Let time pass until a condition is true. It must become true."""
        if not self.becomes(is_true, seconds):
            self.fail(f'{what}: not within {seconds:g} s')
            self.check()

    def becomes(self, is_true: Callable[[], bool], seconds: float) -> bool:
        """Let time pass until a condition is true; return False if it does not become true."""
        end = self.clock.now + seconds
        while not (result := is_true()) and self.clock.now < end:
            self.clock.run(0.2)
            self.check()
        return result

    def send(self, name: str) -> Call[Any]:
        """Send a command that the program of a node has."""
        life = self.life_of(name)
        self._commands += 1
        number, new = self._commands, PROGRAMS[life.version.number]
        options: list[tuple[str, Any]] = [('sell', {'number': number, 'kind': 'sale'})] * 2
        if 'rent' in new:
            options.append(('rent', {'number': number}))
        if 'gift' in new:
            options.append(('sell', {'number': number, 'kind': 'gift'}))
        options += [(f'@release {it}', number) for it in range(2, life.version.release + 1)]
        action, parameters = self.random.choice(options)
        call = life.call(action, life.node.execute(action, parameters, timeout=4.0))

        def end(_: Call[Any]) -> None:
            if call.error is None and action[0] != '@':
                self.acknowledged.add(number)
            elif call.error is not None and isinstance(outcome_of(call.error), NotDone):
                self.refused.add(number)

        call.on_end(end)
        return call

    def close(self) -> None:
        """End all processes."""
        for node in self.nodes.values():
            node.crash()


def _state_of(machine: ObjectMachine) -> Any:
    """Return the state that must be the same on all nodes.

    Before the first program is in use, there is no initial state, or all members have the program
    0. A node that repeats these entries with a later one has more in its state.
    """
    state = machine.snapshot()
    if not state['has_initial_state']:
        return None
    if not machine.has_active_version:
        [part] = state['parts'].values()
        return [[order['number'], order['kind']] for order in part['orders']]
    return state

"""`InstrumentedMachine`: wraps the state machine under test and reports what it applies.

The wrapper does not change what the state machine does. See `NodeChecker` for the checks.

A `Processor` is a command handler, and `action` is the command's name.
Results and states are reported as *fingerprints*: texts that are equal for equal values.
"""

import inspect
import os
import time
from asyncio import CancelledError
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from consensual.raft import Context, Processor, StateMachine, SupportsSnapshot
from consensual.raft import parameters as codec
from consensual.raft.errors import InvalidParameters
from consensual.raft.handlers import handler_of, names_for_schema, with_conditional_forms
from consensual.raft.interfaces import MachineHooks, hooks_of, is_being_cancelled
from consensual.raft.schema.compatibility import describe_names
from consensual.testing.invariants.checker import NodeChecker
from consensual.testing.invariants.fingerprint import fingerprint
from consensual.testing.invariants.outside_inputs import OutsideInputs

Machine = StateMachine | Mapping[str, Processor]
"""A state machine, or a dict of handlers by name."""


TIME_ZONES = 'UTC+12', 'UTC-14'
"""Time zones of the nodes: 12 h behind UTC and 14 h ahead (the variable TZ inverts the sign).

With one time zone for all nodes, a command could use `date.today()` unnoticed. In these two time
zones, the date always differs.
"""


def instrument(
    machine: Machine, checker: NodeChecker, time_zone: str = ''
) -> 'InstrumentedMachine':
    """Wrap a state machine. The wrapper supports snapshots if the state machine does.

    time_zone: the value of TZ while a command runs; '' to leave TZ as it is.
    """
    if isinstance(machine, SupportsSnapshot):
        return InstrumentedSnapshotMachine(machine, checker, machine, time_zone)
    return InstrumentedMachine(machine, checker, time_zone)


@contextmanager
def _local_time(time_zone: str) -> Iterator[None]:
    """Let the local time be that of a time zone. Does nothing on Windows."""
    if not time_zone or not hasattr(time, 'tzset'):
        yield
        return
    usual = os.environ.get('TZ')
    os.environ['TZ'] = time_zone
    time.tzset()
    try:
        yield
    finally:
        if usual is None:
            del os.environ['TZ']
        else:
            os.environ['TZ'] = usual
        time.tzset()


class InstrumentedMachine:
    """`StateMachine` that passes each call to `machine`, and reports each command with its result.

    If `machine` has a `snapshot` method, the state after each command is reported, too. Otherwise
    the state is always reported as None.

    machine: the state machine of the test.
    checker: receives the reports.
    time_zone: see `instrument`.
    """

    def __init__(self, machine: Machine, checker: NodeChecker, time_zone: str) -> None:
        self.machine = machine
        self._checker = checker
        self._time_zone = time_zone
        self._inputs = OutsideInputs()
        self._last_awaitables: tuple[Awaitable[Any], ...] = ()
        processors = with_conditional_forms(
            machine if isinstance(machine, Mapping) else machine.processors
        )
        self.processors = {
            action: self._instrument(action, processor) for action, processor in processors.items()
        }
        self.queries: Mapping[str, Processor] = getattr(machine, 'queries', {})
        # Only timers get their hook: the node knows the commands by their names, without types.
        self.consensual_hooks = MachineHooks(
            shape=describe_names(names_for_schema(processors)) if processors else '',
            encode_call=(hooks_of(machine) or MachineHooks()).encode_call,
        )
        self._take_snapshot: Callable[[], Any] = getattr(machine, 'snapshot', lambda: None)

    def __repr__(self) -> str:
        return f'InstrumentedMachine({self.machine!r})'

    @property
    def next_expiry(self) -> float | None:
        """The state machine's `Expiring.next_expiry`; None if it has no such attribute."""
        expiry: float | None = getattr(self.machine, 'next_expiry', None)
        return expiry

    def reset(self) -> None:
        """Reset the state machine. A dict of handlers has no `reset`, so it keeps its state."""
        if not isinstance(self.machine, Mapping):
            self.machine.reset()

    def encode(self, action: str, parameters: Any) -> str:
        """Return the parameters of a command as the log will have them; '' if they are invalid."""
        if action not in self.processors:
            return ''
        handler = handler_of(self.processors[action])
        try:
            text = codec.encode(action, parameters, handler.size_limit)
        except InvalidParameters:  # `Node.execute` raises the same error, which the caller gets
            return ''
        return handler.empty if text.strip() == 'null' else text

    def abandon(self) -> None:
        """Close the coroutines of the last async command, because the process was killed.

        Otherwise Python would warn that they were never awaited.
        """
        for awaitable in self._last_awaitables:
            if inspect.iscoroutine(awaitable):
                awaitable.close()

    def check_state(self) -> None:
        """Report the present state, while no command is being applied."""
        self._report_state(self._checker.check_unchanged_state)

    def _instrument(self, action: str, processor: Processor) -> Processor:
        """Return a handler that calls the given one, and reports the command."""
        if not self._checker.is_watching:
            return processor
        handler = handler_of(processor)

        def call(parameters: Any, *, context: Context) -> Any:
            self._checker.begin_to_apply(context, action)
            try:
                keywords = {'context': context} if handler.takes_context else {}
                with _local_time(self._time_zone), self._inputs.recorded():
                    result = processor(parameters, **keywords)
            except (Exception, CancelledError, SystemExit) as error:
                self._report(fingerprint(error), has_raised=True)
                raise
            if inspect.isawaitable(result):  # an async handler has no result yet
                reporting = self._await_and_report(result)
                self._last_awaitables = result, reporting
                return reporting
            self._report(fingerprint(result))
            return result

        # `complete` and `narrow` would rewrite the parameters for the active version, but the
        # checker recognises a command by the text that `encode` has returned for it.
        return replace(handler, function=call, complete=None, narrow=None)

    async def _await_and_report(self, result: Awaitable[Any]) -> Any:
        try:
            value = await result
        except (Exception, CancelledError, SystemExit) as error:
            # If the node cancels the handler at its shutdown, the command has no result. A
            # handler may also raise CancelledError by itself, which is a result like any other.
            if not (isinstance(error, CancelledError) and is_being_cancelled()):
                self._report(fingerprint(error), has_raised=True)
            raise
        self._report(fingerprint(value))
        return value

    def _report(self, outcome: object, *, has_raised: bool = False) -> None:
        """Report that a command was applied.

        outcome: the fingerprint of the command's result, or of the exception that it raised.
        """

        def report(state: Any) -> None:
            self._checker.end_to_apply(
                outcome, fingerprint(state), self._inputs, has_raised=has_raised
            )

        self._report_state(report)

    def _report_state(self, report: Callable[[Any], None]) -> None:
        """Call `report` with the present state.

        If the state machine's `snapshot` method fails, report that instead.
        """
        try:
            state = self._take_snapshot()
        except Exception as error:  # noqa: BLE001 - an error of the test's code, which is reported
            self._checker.report_failed_snapshot(error)
        else:
            report(state)


class InstrumentedSnapshotMachine(InstrumentedMachine):
    """Wrapper of a state machine that supports snapshots.

    machine, snapshotting: the same object. It is passed twice, so that type checkers see it both as
        a `Machine` and as a `SupportsSnapshot`.
    """

    def __init__(
        self,
        machine: Machine,
        checker: NodeChecker,
        snapshotting: SupportsSnapshot,
        time_zone: str,
    ) -> None:
        super().__init__(machine, checker, time_zone)
        self._snapshotting = snapshotting

    def snapshot(self) -> Any:
        """Return a snapshot of the state machine."""
        return self._snapshotting.snapshot()

    def restore(self, value: Any) -> None:
        """Restore the state machine from a snapshot, and report its new state."""
        self._snapshotting.restore(value)
        if self._checker.is_watching:
            self._report_state(self._checker.check_restored_state)

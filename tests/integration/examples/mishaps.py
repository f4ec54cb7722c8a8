"""What ordinarily goes wrong. Each mishap strikes the process in which the example has just run."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from consensual.testing import faults
from tests.integration.examples.trial import NODES, USER, Trial

RESTART_DELAY = 2.0
"""Seconds after which a supervisor restarts a process."""

SHUTDOWN_TIMEOUT = 15.0
"""Seconds within which Ctrl-C must end a program."""


@dataclass(frozen=True)
class Mishap:
    """One kind of mishap.

    strike: gets the trial and the name of a process, and returns when the mishap is over.
    moments: at how many moments it strikes in CI; None for one after every `await`.
    heartbeat: the shortest heartbeat. A long one saves CPU time if the mishap needs no election.
    """

    strike: Callable[[Trial, str], None]
    moments: int | None = 2
    heartbeat: float = 0.0
    applies_to: Callable[[type[Trial]], bool] = lambda _: True


def _suffer(trial: Trial, fault: faults.AnyFault) -> None:
    fault.inject(trial.simulation)
    trial.simulation.run(fault.seconds)


def _fail_over(trial: Trial, _: str) -> None:
    _suffer(trial, faults.Isolate(faults.LEADER, 4))


def _lose_quorum(seconds: float, trial: Trial, _: str) -> None:
    _suffer(trial, faults.Partition(tuple((name,) for name in NODES), seconds))


def _cut_off(trial: Trial, name: str) -> None:
    _suffer(trial, faults.Isolate(name, 15))


def _pause(trial: Trial, name: str) -> None:
    trial.paused = name
    _suffer(trial, faults.Pause(name, 15))


def _kill(trial: Trial, name: str) -> None:
    trial.process(name).crash()
    trial.simulation.run(RESTART_DELAY)
    trial.process(name).restart()
    trial.start(name)


def _interrupt(trial: Trial, name: str) -> None:
    """Cancel the program, as `asyncio.run` does on Ctrl-C, and let it clean up."""
    if (program := trial.programs.get(name)) is not None:
        program.cancel()
        if not trial.simulation.run_until(lambda: program.is_done, SHUTDOWN_TIMEOUT):
            trial.breach(f'the program of {name} ignores Ctrl-C')
    if name in NODES:
        trial.process(name).stop().result()
    _kill(trial, name)


def _repeat(trial: Trial, _: str) -> None:
    """Let the user do everything again, as after a reload of a page or a lost response."""
    trial.simulation.run(5)
    trial.simulation.run_until(lambda: trial.programs[USER].is_done)
    trial.start(USER)


def _break_callback(fault: str, seconds: float, trial: Trial, _: str) -> None:
    trial.callback_fault = fault
    trial.simulation.run(seconds)
    trial.callback_fault = ''


def _of_callback(fault: str, seconds: float, **settings: float) -> Mishap:
    strike = partial(_break_callback, fault, seconds)
    return Mishap(strike, applies_to=lambda kind: kind.has_callback, **settings)


MISHAPS = {
    'failover': Mishap(_fail_over, moments=3),
    # Just longer than the timeout of a call, which then raises.
    'outage of 6 s': Mishap(partial(_lose_quorum, 6), moments=4),
    # Longer than every lease.
    'outage of 60 s': Mishap(partial(_lose_quorum, 60)),
    'cut off for 15 s': Mishap(_cut_off, moments=3),
    'pause of 15 s': Mishap(_pause, moments=3),
    'kill': Mishap(_kill, moments=None),
    'Ctrl-C': Mishap(_interrupt, moments=3),
    'repeated call': Mishap(_repeat, moments=1, applies_to=lambda kind: kind.has_user()),
    'callback raises for 10 s': _of_callback('raises', 10),
    # Longer than the default attempts of a job last.
    'callback raises for 15 min': _of_callback('raises', 900, moments=1, heartbeat=1),
    # The calls that begin in these seconds never return.
    'callback hangs': _of_callback('hangs', 10, moments=1, heartbeat=1),
}


def list_mishaps(kind: type[Trial]) -> list[str]:
    """Return the names of the mishaps through which a trial's promise must hold."""
    return [
        name
        for name, mishap in MISHAPS.items()
        if mishap.applies_to(kind) and name not in kind.limits
    ]

"""Searches for a moment at which a mishap breaks the promise of an example.

A run without a mishap records each step of the simulation in which the example's code runs. The
same seed repeats these steps, so each further run can stop at one of them, and let a mishap strike.
"""

import asyncio
import sys
from collections.abc import Callable, Iterator
from functools import cache, partial
from types import FrameType
from typing import NamedTuple

from tests.integration.examples.mishaps import MISHAPS
from tests.integration.examples.sources import Edition
from tests.integration.examples.trial import Trial

CHECK_INTERVAL = 0.5
"""Seconds between two checks of a promise."""


class Moment(NamedTuple):
    """A moment at which a command of the example begins, or its code resumes from an `await`.

    side: 'before' it, what the code has awaited is done, but the code does not know. 'after' it,
        the code has reached its next `await`, and its request is on the way.
    """

    step: int
    process: str
    place: str
    side: str

    def __str__(self) -> str:
        return f'in {self.process}, {self.side} {self.place} (step {self.step})'


class Run(NamedTuple):
    """The outcome of one simulation. `breach` is None if the promise was kept."""

    moment: Moment
    breach: str | None


def search(
    kind: type[Trial],
    mishap: str,
    edition: Edition = Edition(),  # noqa: B008 - frozen
    *,
    seed: int = 1,
    is_thorough: bool = False,
) -> Iterator[Run]:
    """Let a mishap strike at several moments, each in its own simulation.

    is_thorough: strike on both sides of every `await`, even if the mishap asks for fewer moments.
    """
    heartbeat = max(kind.heartbeat, MISHAPS[mishap].heartbeat)
    moments = find_moments(kind, edition, seed, heartbeat)
    if not is_thorough:
        moments = _select(moments, MISHAPS[mishap].moments)
    for moment in moments:
        with kind(edition, seed, heartbeat, mishap) as trial:
            _run_to(trial, moment)
            MISHAPS[mishap].strike(trial, moment.process)
            breach = _judge(trial)
        yield Run(moment, breach)


@cache
def find_moments(kind: type[Trial], edition: Edition, seed: int, heartbeat: float) -> list[Moment]:
    """Return the moments at which each stretch of code between two awaits first runs.

    Fails if the promise is broken even without a mishap.
    """
    firsts: dict[str, tuple[int, str]] = {}

    def enter(frame: FrameType, *_: object) -> Callable[..., None] | None:
        """Python reports each resumption of a coroutine as a call, and each pause as a return."""
        is_ours = frame.f_code.co_filename in kind.sources or frame.f_code in own_code
        return partial(leave, frame.f_lineno) if is_ours and timeline.is_inside else None

    def leave(first_line: int, frame: FrameType, event: str, _: object) -> None:
        if event == 'return':
            place = f'lines {first_line} to {frame.f_lineno} of {frame.f_code.co_name}'
            firsts.setdefault(place, (timeline.steps, asyncio.get_running_loop().name))

    own_code = kind.main.__code__, kind.use.__code__, kind.callback.__code__
    with kind(edition, seed, heartbeat) as trial:
        timeline = trial.simulation.timeline
        tracer = sys.gettrace()
        sys.settrace(enter)
        try:
            trial.simulation.run(kind.seconds)
        finally:
            sys.settrace(tracer)
        breach = _judge(trial)
        assert breach is None, f'without any mishap, {breach}'
        assert kind.has_callback == (trial.callbacks > 0), 'has_callback is not true to the trial'
    places = {when: place for place, when in reversed(firsts.items())}  # one for each step
    assert places, 'the example has not run'
    return [
        Moment(step, process, place, side)
        for (step, process), place in sorted(places.items())
        for side in ('before', 'after')
    ]


def _select(moments: list[Moment], count: int | None) -> list[Moment]:
    """Return moments at even intervals and on alternate sides, or without a count all 'after'."""
    if count is None:
        return [moment for moment in moments if moment.side == 'after']
    pairs = [*zip(moments[::2], moments[1::2], strict=True)]
    chosen = (pairs[len(pairs) * number // count][number % 2] for number in range(count))
    return [*dict.fromkeys(chosen)]


def _run_to(trial: Trial, moment: Moment) -> None:
    simulation = trial.simulation
    simulation.run_until(lambda: simulation.timeline.steps >= moment.step - 1)
    if moment.side == 'after':
        simulation.run_until(lambda: simulation.timeline.steps >= moment.step)
        simulation.run(0)  # a request leaves its process some steps later, at the same time


def _judge(trial: Trial) -> str | None:
    """Give the example time to recover; return how it has broken its promise, if it has."""
    simulation = trial.simulation
    trial.over_at = simulation.now
    simulation.run(trial.aftermath)
    deadline = simulation.now + trial.recovery
    while (breach := trial.find_breach()) is None:
        debt = trial.find_debt()
        if debt is None or simulation.now >= deadline:
            return trial.find_breach() or debt  # `check` may have recorded a breach
        simulation.run(CHECK_INTERVAL)
    return breach

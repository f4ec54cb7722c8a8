"""Runs long work on the event loop in slices, between which heartbeats and other tasks can run."""

from asyncio import AbstractEventLoop, Future
from collections.abc import Generator
from typing import TypeVar

Result = TypeVar('Result')

SLICE_TIME = 0.01
"""The length of a slice: seconds of work after which other tasks can run."""


def run_in_slices(
    loop: AbstractEventLoop, steps: Generator[None, None, Result]
) -> 'Future[Result]':
    """Run a generator for `SLICE_TIME` in each iteration of the loop. The first slice runs now.

    To end it early, cancel the future, or close the generator, which makes the result None.
    """
    future: Future[Result] = loop.create_future()

    def run() -> None:
        end = loop.time() + SLICE_TIME
        try:
            while not future.done():
                next(steps)
                if loop.time() > end:
                    loop.call_soon(run)
                    return
        except StopIteration as stop:
            future.set_result(stop.value)
        except BaseException as error:  # noqa: BLE001 - raised to the caller
            future.set_exception(error)

    run()
    return future


def finish(steps: Generator[None, None, Result]) -> Result:
    """Run a generator without a pause, and return its result."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return stop.value  # type: ignore[no-any-return]

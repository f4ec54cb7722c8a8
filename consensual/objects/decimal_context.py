"""Runs commands and queries in Python's default `decimal` context, here called the usual one.

A program can change the context of its process, for example with `getcontext().prec = 4`. On the
other nodes, the same command would then return another result.
"""

import decimal
import logging
from collections.abc import Callable
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Optional

from consensual.raft.driver.processors import ProcessorCall, current_processor

logger = logging.getLogger('consensual')

USUAL = decimal.Context(
    prec=28,
    rounding=decimal.ROUND_HALF_EVEN,
    Emin=-999999,
    Emax=999999,
    capitals=1,
    clamp=0,
    flags=[],
    traps=[decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow],
)
"""The context of a process that has not changed it."""

_probe = Context()
_probe.run(decimal.getcontext)
_VARIABLES = frozenset(_probe)
"""The context variables in which `decimal` keeps its context. They are private, hence the probe."""


def is_usual(context: decimal.Context) -> bool:
    """Return whether calculations have the same results as in the usual context."""
    settings = context.copy()
    settings.clear_flags()
    return repr(settings) == repr(USUAL)


def warn_if_unusual() -> None:
    """Log a warning if this process has changed its context."""
    if not (is_usual(decimal.getcontext()) and is_usual(decimal.DefaultContext)):
        logger.warning(
            'commands and queries use the usual decimal context, with 28 digits, and not the one '
            'that this program has set: let them use decimal.localcontext() themselves'
        )


def run_as_usual(run: Callable[[Any], Any], argument: Any) -> Any:
    """Call a function in the usual context."""
    with decimal.localcontext(USUAL):
        return run(argument)


def isolate(run: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return a function that does the same as `run_as_usual`, but quickly. For commands only.

    Each call runs with its own copy of the `contextvars` variables, without those of `decimal`. If
    the command uses `decimal`, Python makes a new context for it from the `DefaultContext`.
    """
    caller: Optional[ProcessorCall] = None
    variables = Context()
    if not is_usual(decimal.DefaultContext):
        run = partial(run_as_usual, run)

    def run_isolated(argument: Any) -> Any:
        nonlocal caller, variables
        if (call := current_processor.get()) is not caller:  # the first command of this node
            caller, variables = call, Context()
            for variable, value in copy_context().items():
                if variable not in _VARIABLES:
                    variables.run(variable.set, value)
        return variables.copy().run(run, argument)

    return run_isolated

"""The `decimal` context of commands and queries, which must be the same on all nodes.

A process can change its context, for example with `getcontext().prec = 4`. Which one counts depends
on the protocol version of the log entry:

1. That of the process.
2. Python's default.
3. The one in `Program.environment`: the default if the cluster has used protocol version 2,
   otherwise that of the node which proposed the first version. The hooks of classes (see
   `codec.records`) use it, too.
"""

import decimal
import logging
from collections.abc import Callable
from contextvars import Context, copy_context
from functools import lru_cache, partial
from typing import Any

from msgspec import Struct, json

from consensual.raft.handlers import HandlerCall, current_handler

logger = logging.getLogger('consensual')

_probe = Context()
_probe.run(decimal.getcontext)
_VARIABLES = frozenset(_probe)
"""The context variables in which `decimal` keeps its context. They are private, hence the probe."""

Runner = Callable[[Callable[[Any], Any], Any], Any]
"""Calls a function with one argument."""

FindContext = Callable[[], decimal.Context | None]
"""Returns the context for `run_in`, which can change when a protocol version is activated."""


class Settings(Struct, frozen=True, omit_defaults=True):
    """The settings of a `decimal.Context`, with Python's defaults. `traps` has names of classes."""

    prec: int = 28
    rounding: str = decimal.ROUND_HALF_EVEN
    emin: int = -999999
    emax: int = 999999
    capitals: int = 1
    clamp: int = 0
    traps: tuple[str, ...] = 'DivisionByZero', 'InvalidOperation', 'Overflow'


class Environment(Struct, frozen=True, omit_defaults=True):
    """The content of `Program.environment`, which is JSON unless it is empty."""

    decimal: Settings


def _settings_of(context: decimal.Context) -> Settings:
    traps = sorted(signal.__name__ for signal, is_set in context.traps.items() if is_set)
    limits = context.Emin, context.Emax
    return Settings(
        context.prec, context.rounding, *limits, context.capitals, context.clamp, tuple(traps)
    )


def describe_context() -> str:
    """Return the current context as `Program.environment`."""
    settings = _settings_of(decimal.getcontext())
    return '' if settings == Settings() else json.encode(Environment(settings)).decode()


@lru_cache(8)
def context_of(environment: str) -> decimal.Context:
    """Return the context in a `Program.environment`. Do not change it."""
    settings = json.decode(environment, type=Environment).decimal if environment else Settings()
    return decimal.Context(
        prec=settings.prec,
        rounding=settings.rounding,
        Emin=settings.emin,
        Emax=settings.emax,
        capitals=settings.capitals,
        clamp=settings.clamp,
        flags=[],
        traps=[getattr(decimal, name) for name in settings.traps],
    )


def warn_if_different(context: decimal.Context) -> None:
    """Log a warning if the current context is not the cluster's."""
    if _settings_of(decimal.getcontext()) != _settings_of(context):
        logger.warning(
            'commands and queries use the decimal context of the cluster (%d digits, %s), not the '
            'context of this process. To use another one, call decimal.localcontext() inside '
            'them',
            context.prec,
            context.rounding,
        )


def run_in(context: decimal.Context | None, run: Callable[[Any], Any], argument: Any) -> Any:
    """Call a function in a copy of the context. With None, call it in the current context."""
    if context is None:
        return run(argument)
    with decimal.localcontext(context):
        return run(argument)


def isolate(context: decimal.Context | None) -> Runner:
    """Return `run_in` for a context, with a fast path for the default one. For commands only.

    There, each call has its own copy of the `contextvars` variables, without those of `decimal`.
    Only if the command uses `decimal` does Python make a context for it, from `DefaultContext`.
    """
    if context is None or _settings_of(context) != _settings_of(decimal.DefaultContext):
        return partial(run_in, context)
    caller: HandlerCall | None = None
    variables = Context()

    def run_isolated(run: Callable[[Any], Any], argument: Any) -> Any:
        nonlocal caller, variables
        if (call := current_handler.get()) is not caller:  # the first command of this node
            caller, variables = call, Context()
            for variable, value in copy_context().items():
                if variable not in _VARIABLES:
                    variables.run(variable.set, value)
        return variables.copy().run(run, argument)

    return run_isolated

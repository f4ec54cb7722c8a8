"""The `decimal` context of commands and queries, which must be the same on all nodes.

A process can change its context, for example with `getcontext().prec = 4`. The context that a
command uses depends on the protocol version of its log entry:

- Version 1: the context of the process.
- Version 2: Python's default context.
- Version 3 and later: the context stored in `Program.environment`. This is the default context if
  the cluster has used protocol version 2, and otherwise the context of the node that proposed the
  first version. User hooks, such as validators (see `codec.records`), also run in it.
"""

import decimal
from collections.abc import Callable
from contextvars import Context, copy_context
from functools import lru_cache, partial
from typing import Any

from msgspec import Struct, json

from consensual._host.logs import get_logger
from consensual.raft.commands.handlers import HandlerCall, current_handler

logger = get_logger()

_probe = Context()
_probe.run(decimal.getcontext)
_DECIMAL_VARIABLES = frozenset(_probe)
"""The context variables in which `decimal` keeps its context. They are private, so they are
discovered by calling `getcontext` in an empty `contextvars.Context`."""

Runner = Callable[[Callable[[Any], Any], Any], Any]
"""A function `runner(function, argument)` that calls `function(argument)` in a decimal context."""

FindContext = Callable[[], decimal.Context | None]
"""Returns the context for `run_in`, which can change when a protocol version is activated."""


class Settings(Struct, frozen=True, omit_defaults=True):
    """The settings of a `decimal.Context`, with Python's defaults. `traps` lists signal names."""

    prec: int = 28
    rounding: str = decimal.ROUND_HALF_EVEN
    emin: int = -999999
    emax: int = 999999
    capitals: int = 1
    clamp: int = 0
    traps: tuple[str, ...] = 'DivisionByZero', 'InvalidOperation', 'Overflow'


class Environment(Struct, frozen=True, omit_defaults=True):
    """The JSON structure of `Program.environment`. An empty string there means all defaults."""

    decimal: Settings


def _settings_of(context: decimal.Context) -> Settings:
    traps = sorted(signal.__name__ for signal, is_set in context.traps.items() if is_set)
    limits = context.Emin, context.Emax
    return Settings(
        context.prec, context.rounding, *limits, context.capitals, context.clamp, tuple(traps)
    )


def describe_context() -> str:
    """Serialise the current decimal context for `Program.environment`; '' if it is the default."""
    settings = _settings_of(decimal.getcontext())
    return '' if settings == Settings() else json.encode(Environment(settings)).decode()


@lru_cache(8)
def context_of(environment: str) -> decimal.Context:
    """Return the decimal context that a `Program.environment` string describes.

    The result is cached and shared, so callers must not modify it.
    """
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
    """Return a `Runner` that runs each command in a fresh copy of `context`.

    The default context has a fast path, which avoids copying it: the command runs with the context
    variables of `decimal` unset. Python then creates a context from `DefaultContext` only if the
    command actually uses `decimal`. Do not use this for queries.
    """
    if context is None or _settings_of(context) != _settings_of(decimal.DefaultContext):
        return partial(run_in, context)
    caller: HandlerCall | None = None
    variables = Context()

    def run_isolated(run: Callable[[Any], Any], argument: Any) -> Any:
        nonlocal caller, variables
        # Copy all context variables except those of `decimal`. A node reuses one `HandlerCall` for
        # many commands, so the copy is rebuilt only when that object changes.
        if (call := current_handler.get()) is not caller:
            caller, variables = call, Context()
            for variable, value in copy_context().items():
                if variable not in _DECIMAL_VARIABLES:
                    variables.run(variable.set, value)
        return variables.copy().run(run, argument)

    return run_isolated

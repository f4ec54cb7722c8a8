"""Prevents errors of `print` and logging from failing a command.

A command runs on every node. If `print` raised an error on one of them, for example because the
process that reads its log has ended, half of the command would be missing there.
"""

import logging
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Any

_streams: tuple[Any, ...] = ()
"""`sys.stdout` and `sys.stderr` as they were when `guard_output` last wrapped their methods."""


def guard_output(is_in_command: Callable[[], bool]) -> None:
    """Ignore errors of `print` and of logging while a command is applied.

    Call this again before commands run, because a program can replace `sys.stdout` at any time.
    It is quick if nothing has changed.

    is_in_command: returns whether the running code belongs to a command. Other code gets its errors
        as before.
    """
    global _streams  # noqa: PLW0603 - a process has only these
    streams = sys.stdout, sys.stderr
    if streams == _streams:
        return
    for stream in streams:
        _guard(stream, 'write', len, is_in_command)
        _guard(stream, 'flush', lambda: None, is_in_command)
    if not _streams:
        _guard_logging(is_in_command)
    _streams = streams


class _Guarded:
    """A method of a stream that does not raise in commands.

    Only the method is replaced, not the stream. So code that compares streams sees no change, and
    handlers of `logging` that already have the stream are guarded, too.
    """

    def __init__(
        self,
        method: Callable[..., Any],
        substitute: Callable[..., Any],
        is_in_command: Callable[[], bool],
    ) -> None:
        self._method = method
        self._substitute = substitute  # returns the result after an error
        self._is_in_command = is_in_command

    def __call__(self, *arguments: Any) -> Any:
        try:
            return self._method(*arguments)
        except (OSError, ValueError):  # ValueError: it is closed, or cannot encode the text
            if not self._is_in_command():
                raise
            return self._substitute(*arguments)


def _guard(
    stream: Any, name: str, substitute: Callable[..., Any], is_in_command: Callable[[], bool]
) -> None:
    method = getattr(stream, name, None)
    if method is not None and not isinstance(method, _Guarded):
        with suppress(AttributeError, TypeError):  # an object with slots
            setattr(stream, name, _Guarded(method, substitute, is_in_command))


def _guard_logging(is_in_command: Callable[[], bool]) -> None:
    """Ignore errors of handlers and filters, as the handlers of `logging` do with their own."""
    handle = logging.Logger.handle

    def handle_safely(self: logging.Logger, record: logging.LogRecord) -> None:
        try:
            handle(self, record)
        except Exception:
            if not is_in_command():
                raise
            if logging.raiseExceptions:
                traceback.print_exc()

    logging.Logger.handle = handle_safely  # type: ignore[method-assign]

"""The command line: `consensual COMMAND`, or `python -m consensual COMMAND`."""

import argparse
import atexit
import errno
import os
import sys
from collections.abc import Sequence
from io import TextIOWrapper
from typing import Any

from consensual import __version__
from consensual.cli import (
    admin,
    backup,
    bench,
    demo,
    describe,
    jobs,
    kv,
    replay,
    serve,
    state,
    status,
    storage,
)
from consensual.cli.signals import protect_exit_status
from consensual.cli.text_input import reject_tokens


class _Parser(argparse.ArgumentParser):
    """A parser whose errors name unknown options without their values, which may be secrets."""

    def parse_known_args(self, *arguments: Any, **keywords: Any) -> Any:
        options, unknown = super().parse_known_args(*arguments, **keywords)
        if unknown:
            names = [word.partition('=')[0] for word in unknown if word.startswith('-')]
            self.error(f'unrecognized arguments: {" ".join(names or unknown)}')
        return options, unknown


def main(arguments: Sequence[str]) -> int:
    """Run a command; return its exit status: 0 for success, 1 for failure, 2 for invalid input.

    Commands that send requests to a cluster have further statuses: see `rest_client.EXIT_STATUSES`.
    """
    parser = _Parser(
        prog='consensual',
        description='Run and manage clusters of nodes that replicate a state machine with Raft.',
    )
    parser.add_argument('--version', action='version', version=__version__)
    commands = parser.add_subparsers(
        title='commands', required=True, metavar='COMMAND', parser_class=argparse.ArgumentParser
    )
    serve.add_to(commands)
    status.add_to(commands)
    admin.add_to(commands)
    describe.add_to(commands)
    jobs.add_to(commands)
    state.add_to(commands)
    backup.add_to(commands)
    kv.add_to(commands)
    bench.add_to(commands)
    demo.add_to(commands)
    replay.add_to(commands)
    storage.add_to(commands)
    try:
        reject_tokens(arguments)
    except ValueError as error:
        parser.error(str(error))
    options = parser.parse_args(arguments)
    try:
        result: int = options.run(options)
        sys.stdout.flush()
    except BrokenPipeError:  # the reader closed the pipe, like `consensual … | head -1`
        _discard_output()
        return 141  # 128 + SIGPIPE, as in shells; not 1, as the command itself may have succeeded
    except OSError as error:
        if error.errno not in {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}:
            raise
        _discard_output()
        print(
            f'consensual: the output is incomplete: {error.strerror}; write it to another disk',
            file=sys.stderr,
        )
        return 1
    return result


def _discard_output() -> None:
    """Redirect stdout to the null device. Python flushes it again at exit, which would fail."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def script() -> int:
    """Run the command in `sys.argv`; return its exit status. Entry point of the console script."""
    if sys.platform == 'win32':
        _write_exact_text()
    # Registered first, so it runs last: a signal must still end an application's hook that hangs.
    atexit.register(protect_exit_status)
    return main(sys.argv[1:])


def _write_exact_text() -> None:
    """Write UTF-8 to pipes and files, and leave line ends as they are, as on other systems.

    Before Python 3.15, Windows uses its ANSI code page for them, which lacks most characters.
    """
    encoding = None if os.environ.get('PYTHONIOENCODING') else 'utf-8'
    for stream in sys.stdout, sys.stderr:
        if isinstance(stream, TextIOWrapper) and not stream.isatty():
            stream.reconfigure(encoding=encoding, errors=stream.errors, newline='\n')

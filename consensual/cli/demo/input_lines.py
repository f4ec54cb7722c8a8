"""Reads and checks the text file that the demo replicates."""

import json
from pathlib import Path

LINE_LIMIT = 1_000_000
"""Maximum length of a line as JSON, in bytes. A node accepts commands of up to 1 MiB."""

DEFAULT_INPUT = Path(__file__).with_name('harbour-log.txt')
"""The file that is replicated without --input."""

REPETITIONS = 18
"""How often `DEFAULT_INPUT` is repeated. Measuring throughput needs a few thousand lines."""


class BadInputError(Exception):
    """The file cannot be replicated. The message says why."""


def read_lines(path: Path) -> list[str]:
    """Return the lines of a text file. Raises `BadInputError` if they cannot be replicated."""
    try:
        lines = path.read_text(encoding='utf-8').splitlines()
    except FileNotFoundError:
        raise BadInputError(f'{path}: no such file; choose another one with --input') from None
    except UnicodeDecodeError as error:
        raise BadInputError(
            f'{path}: not UTF-8 text (invalid byte at position {error.start})'
        ) from None
    except OSError as error:
        raise BadInputError(f'{path}: {error.strerror}') from None
    if not lines:
        raise BadInputError(f'{path}: the file is empty, so there is nothing to replicate')
    for number, line in enumerate(lines, 1):
        if len(json.dumps(line)) > LINE_LIMIT:
            raise BadInputError(f'{path}: line {number} is longer than {LINE_LIMIT} bytes of JSON')
    return lines * REPETITIONS if path == DEFAULT_INPUT else lines

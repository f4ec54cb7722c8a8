"""Programs that use a storage in another process."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).parents[3]


@contextmanager
def program(text: str, *arguments: object) -> 'Iterator[subprocess.Popen[str]]':
    """Run a Python program in another process, which is killed at the end of the block.

    text: its source, which defines `async def main(path)`. It can use all names of `sqlite_files`.
    arguments: those of the command line; the first one is the path.
    """
    text = (
        'import asyncio, os, sys\n'
        'from pathlib import Path\n'
        'from tests.support.sqlite.sqlite_files import *\n'
        f'{text}\n'
        'asyncio.run(main(Path(sys.argv[1])))\n'
    )
    process = subprocess.Popen(
        [sys.executable, '-c', text, *map(str, arguments)],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    with process:
        try:
            yield process
        finally:
            process.kill()

"""`consensual serve` owns its process, so it chooses the event loop."""

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import asyncio, gc, sys
from consensual.cli import script
from consensual.cli.serve import main

async def print_loop(*_):
    assert gc.isenabled(), 'the start has left the garbage collector paused'
    assert gc.callbacks, 'nothing limits the pauses of the garbage collector'
    print(type(asyncio.get_running_loop()).__module__.partition('.')[0])
    return 0

main.serve = print_loop
sys.exit(script())
"""


@pytest.mark.more
@pytest.mark.parametrize('loop', ['uvloop', 'asyncio'])
def test_serve_uses_uvloop_if_it_is_installed(tmp_path: Path, loop: str) -> None:
    pytest.importorskip(loop)
    hide = '' if loop == 'uvloop' else "import sys; sys.modules['uvloop'] = None"
    flags = '--url', 'http://127.0.0.1:1', '--data-dir', tmp_path
    result = subprocess.run(
        [sys.executable, '-c', hide + PROGRAM, 'serve', *flags],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert (result.returncode, result.stdout) == (0, f'{loop}\n'), result.stderr

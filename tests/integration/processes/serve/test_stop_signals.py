"""Behind a launcher, `serve` gets each signal twice: with its process group, and forwarded."""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from os import kill
from pathlib import Path
from signal import SIGINT, SIGTERM, Signals
from time import monotonic

import pytest

from tests.support.pages import ROOT
from tests.support.processes.cluster import Process, free_urls
from tests.support.processes.program import killed_at_the_end

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(sys.platform == 'win32', reason='needs the signals of POSIX'),
]

MACHINES = """
import atexit
import logging
import math
import signal
import threading

from consensual.cli import signals
from consensual.machines import KeyValueStore


def at_shutdown(call):
    class Hook(logging.Handler):
        def emit(self, record):
            if 'shutting down' in record.getMessage():
                call()

    logging.getLogger('consensual').addHandler(Hook())
    return KeyValueStore()


def interrupted_again():
    atexit.register(signal.raise_signal, signal.SIGINT)
    return at_shutdown(lambda: signal.raise_signal(signal.SIGINT))


def hanging():
    return at_shutdown(threading.Event().wait)


def always_in_time():
    signals.STOP_TIME = math.inf  # however slow the machine is
    return KeyValueStore()


def leaving_a_thread():
    signals.STOP_TIME = 0.5
    threading.Thread(target=threading.Event().wait).start()
    return KeyValueStore()


def hanging_at_exit():
    signals.STOP_TIME = 0.5
    atexit.register(threading.Event().wait)
    return KeyValueStore()
"""


@asynccontextmanager
async def serving(folder: Path, machine: str) -> AsyncIterator[Process]:
    (folder / 'stopping.py').write_text(MACHINES, 'utf-8')
    path = {'PYTHONPATH': f'{folder}:{ROOT}'}
    process = Process(free_urls(1)[0], folder / 'data', environment=path)
    async with killed_at_the_end(process):
        await process.start('--solo', '--state-machine', f'stopping:{machine}')
        assert await process.has_printed('serving')
        yield process


async def repeat_until_the_end(process: Process, number: Signals) -> int:
    while process.is_running:
        with suppress(ProcessLookupError):
            kill(process.pid, number)
        await asyncio.sleep(0.002)
    return await process.ended()


async def test_stop_is_clean_whenever_sigterm_comes_again(tmp_path: Path) -> None:
    async with serving(tmp_path, 'always_in_time') as process:
        assert await repeat_until_the_end(process, SIGTERM) == 0
        assert 'has stopped' in process.log[-1]


async def test_stop_is_clean_if_ctrl_c_is_forwarded_at_once_or_at_the_exit(tmp_path: Path) -> None:
    async with serving(tmp_path, 'interrupted_again') as process:
        process.signal(SIGINT)
        assert await process.ended() == 0
        assert 'has stopped' in process.log[-1]


async def test_later_ctrl_c_ends_a_stop_whose_event_loop_hangs(tmp_path: Path) -> None:
    async with serving(tmp_path, 'hanging') as process:
        assert await repeat_until_the_end(process, SIGINT) == 128 + SIGINT


async def test_sigterm_ends_a_stop_whose_event_loop_hangs_but_only_after_5_s(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path, 'hanging') as process:
        started_at = monotonic()
        assert await repeat_until_the_end(process, SIGTERM) == 128 + SIGTERM
        assert monotonic() - started_at >= 5


@pytest.mark.parametrize('machine', ['leaving_a_thread', 'hanging_at_exit'])
async def test_sigterm_ends_a_process_that_hangs_after_its_node_has_stopped(
    tmp_path: Path, machine: str
) -> None:
    async with serving(tmp_path, machine) as process:
        process.signal(SIGTERM)
        assert await process.has_printed('has stopped')
        assert await repeat_until_the_end(process, SIGTERM) == 128 + SIGTERM

"""`OwningLoop`: whether the present code runs on the event loop of an object."""

import asyncio
import os
import subprocess
import sys
from threading import Thread

import pytest

from consensual._host.owning_loop import OwningLoop


async def make_home_loop() -> OwningLoop:
    return OwningLoop()


async def is_current(home: OwningLoop) -> bool:
    return home.is_current


def test_only_code_on_the_same_running_loop_is_at_home() -> None:
    """Neither code after the loop, nor on a later one, nor on another one in another thread."""
    with asyncio.Runner() as runner:
        home = runner.run(make_home_loop())
        assert runner.run(is_current(home))
        assert not home.is_current
        assert not asyncio.run(is_current(home))

        async def ask_another_thread() -> list[bool]:
            results: list[bool] = []
            thread = Thread(target=lambda: results.append(asyncio.run(is_current(home))))
            thread.start()
            thread.join()
            return results

        assert runner.run(ask_another_thread()) == [False]


FORKING_PROGRAM = """
import asyncio, os
from consensual import Cluster
from tests.support.objects.stock import Stock

async def main():
    async with Cluster('memory://a', peers=['memory://a'], state=Stock(), data=None) as cluster:
        if child := os.fork():
            os.waitpid(child, 0)
            print(await cluster.state.left('apple'))
            return
        for call in (cluster.state.take('apple'), cluster.start(), cluster.stop()):
            try:
                asyncio.run(asyncio.wait_for(call, 10))
            except Exception as error:
                print(type(error).__name__, error, flush=True)
        os._exit(0)

asyncio.run(main())
"""


@pytest.mark.more
@pytest.mark.skipif(not hasattr(os, 'fork'), reason='this system has no fork()')
def test_forked_process_is_not_at_home() -> None:
    """Its copy of the event loop seems to run. The error says what can be used there."""
    done = subprocess.run(
        [sys.executable, '-W', 'ignore', '-c', FORKING_PROGRAM],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    *refusals, result = done.stdout.splitlines()
    assert (done.returncode, done.stderr, result) == (0, '', '3')
    assert len(refusals) == 3
    for text in refusals:
        assert text.startswith(
            'WrongLoop a is running in the process from which this one was forked'
        )
        assert 'use a BlockingClient' in text

"""examples/chat.py, with real signals."""

import asyncio
import signal
import subprocess
import sys
from contextlib import AsyncExitStack

import pytest

from tests.support.pages import ROOT, environment
from tests.support.processes.cluster import free_urls

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(sys.platform == 'win32', reason='needs SIGINT'),
]

TIMEOUT = 120
"""Seconds that a test may take on a busy machine."""


async def enter(stack, *arguments):
    """Start a participant, whom the stack ends."""
    user = await asyncio.create_subprocess_exec(
        sys.executable,
        ROOT / 'examples' / 'chat.py',
        *map(str, arguments),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=environment(),
        # A shell starts background jobs with SIGINT ignored, and the chat would inherit that.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    )
    stack.push_async_callback(user.wait)
    stack.callback(lambda: user.returncode is None and user.kill())
    return user


async def read_until(user, text):
    """Return the next line that contains the text, or a remark of the program."""
    async for line in user.stdout:
        if text in line.decode() or line.startswith(b'--'):
            return line.decode().strip()
    pytest.fail('the chat has ended')


async def say(user, text):
    user.stdin.write(f'{text}\n'.encode())
    return await read_until(user, text)


@pytest.mark.parametrize('number', [signal.SIGINT, signal.SIGTERM])
async def test_signal_leaves_the_room_and_does_not_end_a_room_of_two(number):
    first, second = free_urls(2)
    async with asyncio.timeout(TIMEOUT), AsyncExitStack() as stack:
        ann = await enter(stack, 'ann', first)
        assert await say(ann, 'hello') == 'ann: hello'
        bob = await enter(stack, 'bob', second, first)
        assert await say(bob, 'good day') == 'bob: good day'
        bob.send_signal(number)
        assert await bob.wait() == 0
        assert await say(ann, 'alone') == 'ann: alone'


async def enter_three(stack, urls):
    users = []
    for name, url in zip(('ann', 'bob', 'cyd'), urls, strict=True):
        users.append(await enter(stack, name, url, *(urls[:1] if users else ())))
        assert await say(users[-1], f'I am {name}') == f'{name}: I am {name}'
    return users


async def test_killed_participant_returns_with_the_same_command():
    urls = free_urls(3)
    async with asyncio.timeout(TIMEOUT), AsyncExitStack() as stack:
        *_, cyd = await enter_three(stack, urls)
        cyd.kill()
        await cyd.wait()
        cyd = await enter(stack, 'cyd', urls[2], urls[0])
        assert await read_until(cyd, 'ann') == 'ann: I am ann'


async def test_two_participants_can_leave_at_once():
    async with asyncio.timeout(TIMEOUT), AsyncExitStack() as stack:
        ann, *others = await enter_three(stack, free_urls(3))
        for user in others:
            user.stdin.close()
        for user in others:
            assert b'still a member' not in await user.stdout.read()
        assert await say(ann, 'alone') == 'ann: alone'

"""After any exception in a turn, the node goes on or has visibly failed."""

import asyncio
import os
import sys
from contextlib import closing, suppress
from inspect import CO_GENERATOR
from itertools import count

import pytest

import consensual
from consensual.raft import Node, communication
from consensual.raft.errors import InvariantViolated, StorageFailed

PACKAGE = consensual.__path__[0] + os.sep


class Interrupter:
    """Raises an exception at the start of the nth function that the runtime's callbacks call."""

    def __init__(self, error, number):
        self.error, self.left = error, number

    def __call__(self, frame, event, _):
        if event != 'call' or not frame.f_code.co_filename.startswith(PACKAGE):
            return
        if frame.f_code.co_flags & CO_GENERATOR:  # Python ignores what is raised when it closes one
            return
        while frame.f_back.f_back and 'asyncio' not in frame.f_back.f_code.co_filename:
            frame = frame.f_back
            is_in_turn = frame.f_code.co_filename.endswith('runtime.py')
            if is_in_turn and 'asyncio' in frame.f_back.f_code.co_filename:
                self.left -= 1
                if self.left < 0:
                    raise self.error  # this also ends the profiling


@pytest.mark.more
@pytest.mark.parametrize('error', [KeyboardInterrupt, RuntimeError])
def test_leader_goes_on_or_fails_after_an_exception_at_any_call_of_a_turn(error):
    """The program catches a `KeyboardInterrupt`, and runs the event loop again."""
    failures = 0
    with closing(asyncio.new_event_loop()) as loop:
        for number in count():
            node = Node.from_url(
                'memory://a', sender=communication.Sender([], {}), processors={'echo': str}
            )
            assert loop.run_until_complete(node.solo()) is None
            assert loop.run_until_complete(node.execute('echo', 0, timeout=60)) == '0'
            call = loop.create_task(node.enqueue('echo', 1, timeout=60))
            sys.setprofile(interrupter := Interrupter(error, number))
            with suppress(KeyboardInterrupt):
                loop.run_until_complete(call)
            sys.setprofile(None)
            assert 'timed out' not in str(loop.run_until_complete(call))
            try:
                assert loop.run_until_complete(node.execute('echo', 2, timeout=60)) == '2'
            except (InvariantViolated, StorageFailed):
                failures += 1
                assert node.status.failure is not None
            loop.run_until_complete(node.stop())
            if interrupter.left >= 0:
                break
    assert failures > 20


@pytest.mark.parametrize('function', ['call_soon', '_turn'])
def test_leader_goes_on_if_an_interruption_loses_a_turn_before_it_begins(function):
    """A signal can arrive while the turn is scheduled, or before its first statement."""

    def interrupt(frame, event, _):
        is_ours = 'runtime.py' in frame.f_code.co_filename + frame.f_back.f_code.co_filename
        if event == 'call' and frame.f_code.co_name == function and is_ours:
            raise KeyboardInterrupt

    node = Node.from_url('memory://a', sender=communication.Sender([], {}), processors={'go': str})
    with closing(asyncio.new_event_loop()) as loop:
        assert loop.run_until_complete(node.solo()) is None
        assert loop.run_until_complete(node.execute('go', 0, timeout=60)) == '0'
        call = loop.create_task(node.execute('go', 1, timeout=60))
        sys.setprofile(interrupt)
        with pytest.raises(KeyboardInterrupt):
            loop.run_until_complete(call)
        assert loop.run_until_complete(node.execute('go', 2, timeout=20)) == '2'
        loop.run_until_complete(node.stop())
        assert call.done()

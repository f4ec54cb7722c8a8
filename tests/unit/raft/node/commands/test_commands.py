"""`enqueue` and `execute`: results, errors, timeouts and retries (docs/design.md §2; §4, Clients).

The command `add` appends a value to the list `entries`, and returns the number of entries.
"""

import asyncio
import logging
from random import Random
from typing import Any

import pytest

from consensual.raft.errors import (
    InvalidParameters,
    NoLeader,
    NotMember,
    OutcomeUnknown,
    ProcessorFailed,
    UnknownAction,
)
from consensual.storage import MemoryStorage
from tests.support.cluster import ELECTION_TIMEOUT, HEARTBEAT, NodeCluster, cut, hang, url_of
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


@pytest.mark.parametrize('name', 'ab')
async def test_call_returns_once_its_command_is_applied_on_this_node(name: str) -> None:
    """`enqueue` returns None, and `execute` the result of the processor (docs/design.md §2)."""
    async with NodeCluster('abc') as cluster:
        assert await cluster[name].enqueue('add', 0) is None
        assert cluster.ledgers[name].entries == [0]
        for number in range(1, 5):
            assert await cluster[name].execute('add', number) == number + 1
        assert cluster.ledgers[name].entries == [*range(5)]


async def test_parameters_are_optional() -> None:
    """Without parameters, the processor gets None."""
    async with NodeCluster('a') as cluster:
        assert await cluster['a'].execute('add') == 1
        assert await cluster['a'].enqueue('add') is None
        assert cluster.ledgers['a'].entries == [None, None]


async def test_unknown_action_is_refused_at_once() -> None:
    """The error lists the known actions, and nothing is added to the log."""
    async with NodeCluster('ab') as cluster:
        last = cluster['a'].status.last_index
        with pytest.raises(UnknownAction, match=r"unknown action 'sub' on b.*'add'"):
            await cluster['b'].execute('sub', 1)
        assert "'sub'" in str(await cluster['b'].enqueue('sub', 1))
        assert cluster['a'].status.last_index == last


@pytest.mark.parametrize('timeout', [0, -1, float('nan'), float('inf')])
async def test_timeout_must_be_a_positive_number(timeout: float) -> None:
    async with NodeCluster('a') as cluster:
        with pytest.raises(InvalidParameters, match='timeout'):
            await cluster['a'].execute('add', 1, timeout=timeout)
        with pytest.raises(InvalidParameters, match='timeout'):
            await cluster['a'].ensure_linearizable(timeout=timeout)
        assert 'timeout' in str(await cluster['a'].enqueue('add', 1, timeout=timeout))
        assert 'timeout' in str(await cluster['a'].attach_nodes([url_of('z')], timeout=timeout))


@pytest.mark.parametrize('fault', [cut, hang])
async def test_execute_without_a_leader_raises_no_leader_after_5_seconds(fault: Any) -> None:
    """`NoLeader` means that the command was not applied, and will not be (design §2, Outcomes)."""
    async with NodeCluster('abc') as cluster:
        cluster.network.cut_off(*'abc', fault=fault)
        await cluster.until(lambda: not cluster.leaders)
        loop = asyncio.get_running_loop()
        began = loop.time()
        with pytest.raises(NoLeader, match='leader') as raised:
            await cluster['b'].execute('add', 1)
        assert 5 <= loop.time() - began <= 5 + HEARTBEAT
        assert "'add'" in str(raised.value)
        cluster.network.heal()
        await cluster.until_led('abc')
        await asyncio.sleep(5)
        assert cluster.ledgers['b'].entries == [], 'a command was applied after `NoLeader`'


async def test_enqueue_without_a_leader_returns_an_error_at_its_timeout() -> None:
    async with NodeCluster('abc') as cluster:
        cluster.network.cut_off(*'abc')
        await cluster.until(lambda: not cluster.leaders)
        loop = asyncio.get_running_loop()
        began = loop.time()
        assert 'leader' in str(await cluster['a'].enqueue('add', 1, timeout=2))
        assert 2 <= loop.time() - began <= 2 + HEARTBEAT


async def test_execute_on_an_isolated_leader_raises_outcome_unknown() -> None:
    """The command is in the log of the leader, but not committed. It may be applied later."""
    async with NodeCluster('abc') as cluster:
        leader = cluster.leader
        assert await leader.execute('add', 0) == 1
        await cluster.until_equal()
        cluster.network.cut_off(cluster.name_of(leader))
        with pytest.raises(OutcomeUnknown, match='add'):
            await leader.execute('add', 1)
        assert all(ledger.entries == [0] for ledger in cluster.ledgers.values())


async def test_execute_raises_outcome_unknown_if_the_follower_misses_the_commit() -> None:
    """The leader applies the command, but its messages to the follower are lost."""
    async with NodeCluster('abc') as cluster:
        follower = cluster.followers[0]
        assert await follower.execute('add', 0) == 1
        cluster.network.add(cut, receiver=cluster.name_of(follower))
        with pytest.raises(OutcomeUnknown, match='add'):
            await follower.execute('add', 1, timeout=ELECTION_TIMEOUT / 4)
        await asyncio.sleep(HEARTBEAT)
        assert cluster.ledgers[cluster.name_of(cluster.leader)].entries == [0, 1]


async def test_command_is_sent_to_the_next_leader() -> None:
    """The node retries until the timeout, so the caller sees no error (design §4, Clients)."""
    async with NodeCluster('abc') as cluster:
        old = cluster.leader
        follower = cluster.followers[0]
        cluster.network.cut_off(cluster.name_of(old))
        assert await follower.execute('add', 1) == 1
        cluster.network.heal()
        await cluster.until_equal()
        assert all(ledger.entries == [1] for ledger in cluster.ledgers.values())


async def test_command_truncated_from_the_log_of_an_old_leader_is_sent_again() -> None:
    """The isolated leader appends the command, but cannot commit it.

    When the network works again, the entry is truncated, and the node sends the command to the new
    leader.
    """
    async with NodeCluster('abc') as cluster:
        old = cluster.leader
        name = cluster.name_of(old)
        cluster.network.cut_off(name)
        call = asyncio.create_task(old.execute('add', 'old', timeout=30))
        rest = [other for other in 'abc' if other != name]
        new = await cluster.until_led(rest)
        assert await new.execute('add', 'new') == 1
        cluster.network.heal()
        assert await call == 2
        await cluster.until_equal()
        assert all(ledger.entries == ['new', 'old'] for ledger in cluster.ledgers.values())


async def test_exception_in_a_processor_is_raised_as_processor_failed() -> None:
    """The exception is the outcome of the command on every node (design §2). Applying continues."""
    async with NodeCluster('abc') as cluster:
        for name in 'abc':
            with pytest.raises(ProcessorFailed, match=r"'fail'.*no 7") as raised:
                await cluster[name].execute('fail', 7)
            assert isinstance(raised.value.__cause__, ValueError)
        assert 'no 7' in str(await cluster['b'].enqueue('fail', 7))
        assert await cluster['c'].execute('add', 1) == 1


async def test_exception_in_a_processor_is_one_short_line_in_the_log_of_the_called_node(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """It is the outcome of the command, so only the caller needs to know more."""
    caplog.set_level(logging.INFO)

    def lines() -> list[str]:
        texts = [caplog.handler.format(record) for record in caplog.records]
        return [text for text in texts if 'no xyz' in text]

    async with NodeCluster('abc') as cluster:
        with pytest.raises(ProcessorFailed):
            await cluster['b'].execute('fail', 'xyz\x1b[2J\u2028' + 1000 * '!')
        await cluster.until_equal()
        [line] = lines()
        assert "'fail' raised ValueError" in line
        assert 'ledger.py' in line  # where the exception was raised
        assert line.isprintable()
        assert len(line) < 400


async def test_exception_in_a_processor_is_not_logged_again_after_a_restart(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The whole log is applied again, so the command fails again."""
    caplog.set_level(logging.INFO)
    async with NodeCluster('a') as cluster:
        for action in ('fail', 'add'):
            await cluster['a'].enqueue(action, 'xyz')
        assert 'no xyz' in caplog.text
        caplog.clear()
        assert await cluster.recover('a').execute('add', 1) == 2
        assert 'no xyz' not in caplog.text


async def test_exception_without_a_usable_text_is_one_line_in_the_log(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Both kinds of processors. The `repr` of an exception can have line breaks."""
    caplog.set_level(logging.INFO)

    class Forged(Exception):
        def __repr__(self) -> str:
            return 'first\n2030-01-01 ERROR second'

    def refuse(_: Any) -> None:
        raise Forged

    async def refuse_later(_: Any) -> None:
        raise Forged

    async with NodeCluster(
        'a', state_machine=None, processors={'now': refuse, 'later': refuse_later}
    ) as cluster:
        node = cluster['a']
        for action in ('now', 'later'):
            caplog.clear()
            with pytest.raises(ProcessorFailed):
                await node.execute(action)
            [text] = [text for text in caplog.messages if 'second' in text]
            assert text.isprintable()


async def test_cancelled_commands_do_not_disturb_later_ones() -> None:
    """A cancelled command is applied once or not at all, and in the same order on all nodes."""
    async with NodeCluster('abc') as cluster:
        for name in 'abc':
            call = asyncio.create_task(cluster[name].execute('add', name))
            await asyncio.sleep(0)
            call.cancel()
            with pytest.raises(asyncio.CancelledError):
                await call
        for name in 'abc':
            await cluster[name].execute('add', f'{name} again')
        await cluster.until_equal()
        entries = cluster.ledgers['a'].entries
        assert len(entries) == len(set(entries))
        assert {'a again', 'b again', 'c again'} <= set(entries)
        assert entries == cluster.ledgers['b'].entries == cluster.ledgers['c'].entries


async def test_node_starts_although_its_first_call_was_cancelled() -> None:
    """The first call starts the node. The second one waits for the same start."""
    async with NodeCluster('', idle='a') as cluster:
        calls = [asyncio.create_task(cluster['a'].solo()) for _ in range(2)]
        await asyncio.sleep(0)
        calls[0].cancel()
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert results[1] is None
        assert await cluster['a'].execute('add', 1) == 1


async def test_waiting_command_fails_soon_after_its_node_was_removed() -> None:
    """The command does not wait for its timeout of 60 s."""
    async with NodeCluster('abc') as cluster:
        name = cluster.name_of(cluster.followers[0])
        other = cluster.name_of(cluster.followers[1])
        cluster.network.split(name, cluster.name_of(cluster.leader))
        cluster.network.split(name, other)
        call = asyncio.create_task(cluster[name].execute('add', 1, timeout=60))
        await asyncio.sleep(HEARTBEAT)
        assert await cluster[other].detach_nodes([url_of(name)]) is None
        cluster.network.heal()
        await cluster.until(lambda: cluster[name].status.role == 'detached')
        async with asyncio.timeout(ELECTION_TIMEOUT):
            with pytest.raises((NotMember, OutcomeUnknown, NoLeader)):
                await call


async def test_restart_with_the_same_seed_opens_a_new_session() -> None:
    """A node opens a new session at every start.

    Otherwise its first command would get the result of the first command before the restart.
    """
    storage = MemoryStorage()
    async with NodeCluster('a', storage=storage, random=Random(7)) as cluster:
        node = cluster['a']
        assert await node.execute('add', 'one') == 1
        await node.stop()
        node = cluster.make('a', storage=storage, random=Random(7))
        await node.start()
        await asyncio.sleep(4 * ELECTION_TIMEOUT)
        assert await node.execute('add', 'two') == 2
        assert cluster.ledgers['a'].entries == ['one', 'two']


async def test_node_whose_last_entries_were_replaced_after_a_restart_accepts_commands() -> None:
    """The node opens its session at an index at which it had another entry when it started.

    It has to recognise this session as its own, or all its commands time out.
    """
    async with NodeCluster('abc') as cluster:
        assert await cluster['a'].execute('add', 'first') == 1
        cluster.network.cut_off('a')
        lost = [asyncio.create_task(cluster['a'].enqueue('add', 'lost')) for _ in range(20)]
        await asyncio.sleep(HEARTBEAT)
        cluster.crash('a')
        cluster.network.heal()
        await cluster.until_led('bc')
        node = cluster.recover('a')
        await node.start()
        assert await node.execute('add', 'second') == 2
        assert cluster.ledgers['a'].entries == ['first', 'second']
        await asyncio.gather(*lost)

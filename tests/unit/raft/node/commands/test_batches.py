"""The commands of one turn share an entry of the log, and nothing else changes (design §4)."""

import asyncio
from typing import Any

import msgspec
import pytest

from consensual.http.rest.routes import why_not_ready
from consensual.raft import MessageKind, Node
from consensual.raft.errors import (
    InvariantViolated,
    NodeStopped,
    OutcomeUnknown,
    ProcessorFailed,
    SessionLost,
)
from tests.support.cluster import NodeCluster, cut, delay_reply, lose_reply
from tests.support.marks import in_virtual_time
from tests.unit.raft.node.snapshotting_cluster import SnapshottingCluster

pytestmark = in_virtual_time


def submit(node: Node, *actions: str) -> list['asyncio.Task[Any]']:
    """Begin commands in one turn. The parameter of each is its position."""
    return [
        asyncio.create_task(node.execute(action, position, timeout=60))
        for position, action in enumerate(actions)
    ]


def count_entries(cluster: NodeCluster) -> int:
    """Return the number of log entries that a has stored."""
    return len(cluster.storages['a'].copy_after_crash().load().entries)


async def begin_batch_with_a_pause(cluster: NodeCluster, name: str) -> list['asyncio.Task[Any]']:
    """Begin three commands. On the node `name`, the second and the third wait for the gate."""
    cluster.ledgers[name].gate.clear()
    calls = submit(cluster['a'], 'add', 'add when open', 'add when open')
    await cluster.until(lambda: cluster.ledgers[name].entries == [0])
    return calls


@pytest.mark.parametrize('name', 'ab')
async def test_commands_of_one_turn_share_an_entry(name: str) -> None:
    """On the leader and on a follower."""
    async with NodeCluster('abc') as cluster:
        await cluster[name].execute('look')
        before = count_entries(cluster)
        assert await asyncio.gather(*submit(cluster[name], *['add'] * 100)) == [*range(2, 102)]
        await cluster.until_equal()
        assert count_entries(cluster) == before + 1
        assert [each.entries[1:] for each in cluster.ledgers.values()] == [[*range(100)]] * 3


async def test_each_command_has_an_entry_beside_nodes_of_release_1(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """They would stop at a batch."""
    monkeypatch.setattr('consensual.raft.node.describe', lambda *_: None)
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('look')
        before = count_entries(cluster)
        await asyncio.gather(*submit(cluster['a'], *['add'] * 10))
        assert count_entries(cluster) == before + 10


async def test_error_is_the_outcome_of_one_command_only() -> None:
    async with NodeCluster('abc') as cluster:
        calls = submit(cluster['b'], 'add', 'fail', 'add')
        first, error, last = await asyncio.gather(*calls, return_exceptions=True)
        assert (first, type(error), last) == (1, ProcessorFailed, 2)
        assert str(error) == "processor 'fail' raised ValueError('no 1')"


async def test_command_of_a_user_is_never_taken_for_a_batch() -> None:
    """Whatever its name is, and also if its text has several lines."""
    async with NodeCluster('ab', processors={'@batch': lambda value: value}) as cluster:
        values = ['*["add"]\n1', msgspec.Raw(b'[\n1,\n2\n]\n')]
        expected = [values[0], [1, 2]]
        assert [await cluster['b'].execute('@batch', value) for value in values] == expected
        calls = (cluster['b'].execute('@batch', value) for value in values)
        assert await asyncio.gather(*calls) == expected


async def test_index_of_a_command_is_unique_and_increases_also_after_a_snapshot() -> None:
    """Programs use it for ids and tokens."""
    async with NodeCluster('a', idle='b') as cluster:
        await asyncio.gather(*submit(cluster['a'], *['look'] * 20))
        await cluster['a'].take_snapshot()
        backup = await cluster['a'].operations.back_up()
        await cluster['b'].operations.restore(backup)
        for name in 'ab':
            await asyncio.gather(*submit(cluster[name], 'look', 'look'))
            await cluster[name].execute('look')
            indexes = [place['index'] for _, place in cluster.ledgers[name].entries]
            assert len(indexes) == 23
            assert indexes == sorted({*indexes})


async def test_index_is_the_same_on_a_node_that_got_a_snapshot() -> None:
    async with SnapshottingCluster('abc') as cluster:
        cluster.network.cut_off('c')
        for _ in range(3):
            await asyncio.gather(*submit(cluster['a'], *['look'] * 20))
        await asyncio.sleep(5)
        await cluster['a'].execute('look')
        await cluster['a'].take_snapshot()
        cluster.network.heal()
        await asyncio.gather(*submit(cluster['a'], 'look', 'look'))
        await cluster.until_equal()
        assert cluster.ledgers['c'].restored
        assert cluster.ledgers['c'].entries == cluster.ledgers['a'].entries


async def test_snapshot_every_counts_the_commands_in_batches() -> None:
    """So does the number of entries that the log keeps after a snapshot."""
    async with SnapshottingCluster('a', snapshot_every=100) as cluster:
        for snapshots in 0, 1, 1, 2:
            await asyncio.gather(*submit(cluster['a'], *['add'] * 60))
            await asyncio.sleep(1)
            assert cluster.ledgers['a'].snapshots == snapshots
        assert cluster['a'].metrics().log_entries == 120 + 2  # with one round of checksums


async def test_callers_get_their_results_while_a_later_command_of_the_batch_waits() -> None:
    """An asynchronous processor may wait for something that these callers do next."""
    async with NodeCluster('a') as cluster:
        calls = await begin_batch_with_a_pause(cluster, 'a')
        assert [call.done() for call in calls] == [True, False, False]
        cluster.ledgers['a'].gate.set()
        assert await asyncio.gather(*calls) == [1, 2, 3]


async def test_node_that_stops_in_a_batch_goes_on_with_its_next_command() -> None:
    async with NodeCluster('abc') as cluster:
        await asyncio.gather(*await begin_batch_with_a_pause(cluster, 'b'))
        stopping = asyncio.create_task(cluster['b'].stop())
        await asyncio.sleep(3)  # the stop has given up waiting for the end of the batch
        cluster.ledgers['b'].gate.set()
        await stopping
        assert cluster.ledgers['b'].entries == [0, 1]
        cluster.ledgers['b'].gate.clear()
        await cluster['b'].start()
        await asyncio.sleep(1)  # meanwhile the node learns again that the batch is committed
        cluster.ledgers['b'].gate.set()
        await cluster['b'].execute('add', 3)
        assert cluster.ledgers['b'].entries == [0, 1, 2, 3]
        assert cluster['b'].status.applied_index == cluster['b'].status.commit_index


async def test_rest_of_a_batch_is_dropped_when_the_node_is_reset() -> None:
    async with NodeCluster('abc') as cluster:
        await asyncio.gather(*await begin_batch_with_a_pause(cluster, 'b'))
        assert await cluster['a'].detach_nodes([cluster['b'].url]) is None
        await cluster.until(lambda: cluster['b'].status.role == 'detached')
        resetting = asyncio.create_task(cluster['b'].operations.reset())
        await asyncio.sleep(1)
        cluster.ledgers['b'].gate.set()
        assert await resetting is None
        assert await cluster['b'].solo() is None
        place = await cluster['b'].execute('look')
        assert cluster.ledgers['b'].entries == [[None, place]]
        assert place['index'] == cluster['b'].status.applied_index


@pytest.mark.parametrize('fault', [cut, lose_reply])
async def test_batch_that_is_sent_again_with_further_commands_is_applied_once(fault: Any) -> None:
    async with NodeCluster('abc') as cluster:
        await cluster['b'].execute('add', 'first')
        cluster.network.add(cut, sender='a', receiver='b')
        cluster.network.add(fault, sender='b', kinds=[MessageKind.PROPOSE])
        calls = submit(cluster['b'], 'add', 'add')
        await asyncio.sleep(0.15)
        calls += submit(cluster['b'], 'add', 'add')
        await asyncio.sleep(0.15)
        cluster.network.heal()
        assert await asyncio.gather(*calls) == [2, 3, 4, 5]
        await cluster.until_equal()
        assert cluster.ledgers['c'].entries == ['first', 0, 1, 0, 1]


async def test_commands_that_their_client_has_given_up_are_left_out_of_a_batch() -> None:
    """The other commands of the batch are applied."""
    async with NodeCluster('a') as cluster:
        sessions = cluster['a'].client_sessions
        session = await sessions.open_session(5.0).future

        def send(sequence: int, lowest: int) -> 'asyncio.Future[Any]':
            numbers = {'session': session, 'sequence': sequence, 'lowest': lowest}
            return sessions.execute('add', f'{sequence}', **numbers, timeout=5.0).future

        await send(3, lowest=1)
        late = await asyncio.gather(*(send(each, 0) for each in range(5)), return_exceptions=True)
        assert (type(late[0]), *late[1:]) == (SessionLost, 2, 3, 1, 4)
        assert cluster.ledgers['a'].entries == [3, 1, 2, 4]


async def test_callers_before_a_command_that_stops_the_node_get_their_results() -> None:
    def exhaust(_: Any) -> None:
        raise InvariantViolated('no more room')

    async with NodeCluster('a', processors={'exhaust': exhaust}) as cluster:
        calls = submit(cluster['a'], 'add', 'exhaust', 'add')
        first, *others = await asyncio.gather(*calls, return_exceptions=True)
        assert (first, *map(type, others)) == (1, OutcomeUnknown, OutcomeUnknown)
        assert cluster.ledgers['a'].entries == [0]


async def test_indexes_of_the_status_can_be_compared_with_the_index_of_a_command() -> None:
    """Also in the middle of a batch, and on a node that has not applied everything."""
    async with NodeCluster('abc') as cluster:
        await asyncio.gather(*submit(cluster['a'], *['look'] * 50))
        first = (await cluster['a'].execute('look'))['index']
        await cluster.until_equal()
        for ledger in cluster.ledgers.values():
            ledger.entries.clear()
        await asyncio.gather(*await begin_batch_with_a_pause(cluster, 'b'))
        await asyncio.gather(*submit(cluster['a'], 'add', 'add'))
        await asyncio.sleep(1)
        for name, applied in ('a', first + 5), ('b', first + 1):
            status = cluster[name].status
            counts = status.last_count, status.commit_count, status.applied_count
            indexes = status.last_index, status.commit_index, status.applied_index
            assert indexes == counts == (first + 5, first + 5, applied)


async def test_indexes_count_commands_in_snapshots_metrics_and_reports() -> None:
    async with SnapshottingCluster('ab', snapshot_every=10) as cluster:
        await asyncio.gather(*submit(cluster['a'], *['add'] * 50))
        index = (await cluster['a'].execute('look'))['index']
        await cluster.until_equal()
        await cluster['b'].take_snapshot()
        await cluster.recover('b').start()
        assert cluster['b'].status.snapshot_index == index  # before the snapshot is restored
        await cluster.until_equal()
        assert [peer.match_index for peer in cluster['a'].metrics().peers] == [index]
        reported = (await cluster['a'].operations.report_members())[cluster['b'].url].status
        names = 'last_index', 'commit_index', 'applied_index', 'snapshot_index'
        assert [reported[name] for name in names] == [index] * 4


async def test_node_with_many_commands_to_apply_is_not_ready() -> None:
    """Although they are in a few entries."""
    async with NodeCluster('abc') as cluster:
        await begin_batch_with_a_pause(cluster, 'b')
        await asyncio.gather(*submit(cluster['a'], *['add'] * 1000))
        await asyncio.sleep(1)
        assert why_not_ready(cluster['b']) == 'the node has 1002 committed entries to apply'


async def test_read_does_not_wait_for_the_end_of_a_later_batch() -> None:
    async with NodeCluster('abc', processors={'sleep': asyncio.sleep}) as cluster:
        await cluster['a'].execute('add', 0)
        await cluster.until_equal()
        cluster.network.add(delay_reply(0.25), sender='b', kinds=[MessageKind.READ_INDEX])
        reading = asyncio.create_task(cluster['b'].query('entries'))
        await asyncio.sleep(0.01)
        calls = asyncio.gather(*(cluster['a'].execute('sleep', 0.1) for _ in range(40)))
        assert await asyncio.wait_for(reading, 1) == [0]
        await calls


async def test_copy_fails_on_a_node_that_has_stopped_in_a_batch() -> None:
    """The batch ends only after the next start."""
    async with NodeCluster('a', processors={'sleep': asyncio.sleep}) as cluster:
        calls = submit(cluster['a'], 'add', 'sleep', 'sleep')
        await calls[0]
        taking = asyncio.create_task(cluster['a'].take_snapshot())
        await cluster['a'].stop()
        with pytest.raises(NodeStopped):
            await taking
        await asyncio.gather(*calls, return_exceptions=True)

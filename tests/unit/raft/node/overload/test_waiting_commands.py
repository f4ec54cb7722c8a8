"""Limits on waiting calls: they take a bounded amount of memory (docs/design.md §4, Trust)."""

import asyncio
import gc
import weakref

import pytest

from consensual.raft import CommandHandler, MessageKind, Node
from consensual.raft.errors import ConsensualError, NoLeader, Overloaded
from tests.support.cluster import ELECTION_TIMEOUT, HEARTBEAT, NodeCluster, delay
from tests.support.limits import set_limits
from tests.support.marks import in_virtual_time, needs_virtual_time

pytestmark = in_virtual_time

TEXT = 'x' * 1_000_000
LIMIT = 64 << 20
"""Maximum size of the commands that wait on a node, in bytes."""


@pytest.mark.more
async def test_commands_are_refused_at_once_when_too_many_bytes_wait() -> None:
    """There is no leader. The commands of the program and of clients share the limit."""
    async with NodeCluster('abc') as cluster:
        node = cluster['a']
        session = await node.client_sessions.open_session(timeout=5.0).future
        cluster.network.cut_off(*'abc')
        await cluster.until(lambda: not cluster.leaders)
        calls = [asyncio.create_task(node.execute('add', TEXT, timeout=60)) for _ in range(100)]
        await asyncio.sleep(0)
        refused = [call for call in calls if call.done()]
        assert LIMIT * 0.95 < (len(calls) - len(refused)) * len(TEXT) <= LIMIT
        for call in refused:
            with pytest.raises(Overloaded, match=r'not applied.*retry later'):
                await call
        with pytest.raises(Overloaded, match='not applied'):
            node.client_sessions.execute(
                'add', f'"{TEXT}"', session=session, sequence=0, lowest=0, timeout=5.0
            )
        cluster.network.heal()
        accepted = [call for call in calls if call not in refused]
        assert sorted([await call for call in accepted]) == [*range(1, len(accepted) + 1)]
        await cluster.until_equal()
        assert len(cluster.ledgers['b'].entries) == len(accepted)


@needs_virtual_time
async def test_each_call_times_out_at_its_own_deadline() -> None:
    """All calls share one timer, which may be up to 50 ms late."""
    async with NodeCluster('abc') as cluster:
        cluster.network.cut_off(*'abc')
        await cluster.until(lambda: not cluster.leaders)
        loop = asyncio.get_running_loop()
        begin = loop.time()

        async def measure(timeout: float) -> float:
            with pytest.raises(NoLeader):
                await cluster['a'].execute('add', 1, timeout=timeout)
            return round(loop.time() - begin - timeout, 6)

        delays = await asyncio.gather(*map(measure, [9.0, 0.5, 3.0, 0.51, 0.58, 9.0]))
        assert 0 <= min(delays) <= max(delays) <= 0.05


@pytest.mark.more
@pytest.mark.parametrize(
    'end', ['timeout', 'cancellation', pytest.param('success', marks=pytest.mark.more)]
)
async def test_finished_commands_do_not_count_towards_the_limit(end: str) -> None:
    """Each round almost reaches the limit. The next one fails if the old commands still count."""
    async with NodeCluster('a' if end == 'success' else 'abc', heartbeat=0.5) as cluster:
        node = cluster['a']
        if end != 'success':
            cluster.network.cut_off(*'abc')
            await cluster.until(lambda: not cluster.leaders)
        for _ in range(3):
            calls = [asyncio.create_task(node.execute('add', TEXT, timeout=20)) for _ in range(60)]
            await asyncio.sleep(0)
            assert not [call for call in calls if call.done()]
            if end == 'cancellation':
                for call in calls:
                    call.cancel()
            outcomes = await asyncio.gather(*calls, return_exceptions=True)
            assert not [error for error in outcomes if isinstance(error, Overloaded)]
        assert all(
            isinstance(each, (int, ConsensualError, asyncio.CancelledError)) for each in outcomes
        )


@pytest.mark.parametrize('call', ['execute', 'ensure_linearizable'])
async def test_calls_that_timed_out_take_no_memory(call: str) -> None:
    """The errors of the calls can be garbage collected."""
    errors: list[weakref.ref[BaseException]] = []

    async def give_up(node: Node) -> None:
        try:
            if call == 'execute':
                await node.execute('add', 'x', timeout=ELECTION_TIMEOUT)
            else:
                await node.ensure_linearizable(timeout=ELECTION_TIMEOUT)
        except NoLeader as error:
            errors.append(weakref.ref(error))

    async with NodeCluster('abc') as cluster:
        cluster.network.cut_off(*'abc')
        await cluster.until(lambda: not cluster.leaders)
        for _ in range(5):
            await asyncio.gather(*(give_up(cluster['a']) for _ in range(20)))
        await asyncio.sleep(2 * ELECTION_TIMEOUT)
        gc.collect()
        assert len(errors) == 100
        # The node may still refer to the latest error.
        assert sum(error() is not None for error in errors) <= 1


async def test_urgent_command_is_accepted_when_ordinary_ones_fill_the_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr('consensual.raft.driver.requests.commands.MAX_WAITING_SIZE', 5000)
    async with NodeCluster('a', processors={'end': CommandHandler(str, urgent=True)}) as cluster:
        calls = [cluster['a'].execute(action, 1) for action in ['add'] * 50 + ['end']]
        *_, ordinary, urgent = await asyncio.gather(*calls, return_exceptions=True)
        assert (type(ordinary), urgent) == (Overloaded, '1')


@pytest.mark.parametrize(
    'limit', [{'pending_limit': 4}, {'pending_size_limit': 400}, {'proposal_limit': 400}], ids=min
)
@needs_virtual_time
async def test_follower_sends_a_burst_in_limited_parts_and_in_order(
    limit: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first part is slow, so that any other part that was in flight would overtake it."""
    set_limits(monkeypatch, **limit)
    async with NodeCluster('ab') as cluster:
        await cluster['b'].execute('add')
        cluster.network.sent.clear()
        cluster.network.add(delay(3 * HEARTBEAT), kinds=[MessageKind.PROPOSE])
        burst = asyncio.gather(*(cluster['b'].execute('add', 'x' * 100) for _ in range(20)))
        await asyncio.sleep(HEARTBEAT / 1000)
        cluster.network.heal()
        assert await burst == [*range(2, 22)]
        assert cluster.network.sent['b', 'a', MessageKind.PROPOSE] >= 4


async def test_defaults_count_towards_the_size_of_a_proposal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise it could be too large for the transport."""
    set_limits(monkeypatch, proposal_limit=400)
    handler = CommandHandler(len, complete=lambda _: f'"{"x" * 500}"')
    async with NodeCluster('ab', processors={'measure': handler}) as cluster:
        await asyncio.gather(*(cluster['b'].execute('measure', '') for _ in range(5)))
        assert cluster.network.sent['b', 'a', MessageKind.PROPOSE] >= 5

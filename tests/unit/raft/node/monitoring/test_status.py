"""`status` and `watch`: the status of a node, and its changes (docs/design.md §2)."""

import asyncio
from itertools import pairwise

import pytest
from yarl import URL

from consensual.raft import MessageKind, Node, NodeStatus, communication
from tests.support.cluster import (
    ELECTION_TIMEOUT,
    HEARTBEAT,
    NodeCluster,
    hang,
    make_nodes,
    names_of,
    urls_of,
)
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time

FIELDS = [
    'url',
    'id',
    'role',
    'term',
    'leader',
    'cluster_id',
    'voters',
    'learners',
    'stable',
    'last_index',
    'commit_index',
    'applied_index',
    'snapshot_index',
]


async def test_status_has_all_fields_and_is_frozen() -> None:
    async with NodeCluster('a') as cluster:
        status = cluster['a'].status
        assert isinstance(status, NodeStatus)
        for field in FIELDS:
            assert hasattr(status, field)
            with pytest.raises(AttributeError):
                setattr(status, field, None)


async def test_members_of_a_stable_cluster_have_the_same_status() -> None:
    """Only the URLs, the ids and the roles of the members differ."""
    async with NodeCluster('abc') as cluster:
        await cluster['b'].execute('add', 1)
        await cluster.until_equal()
        await asyncio.sleep(2 * HEARTBEAT)
        statuses = [node.status for node in cluster.nodes.values()]
        assert sorted(status.role for status in statuses) == ['follower', 'follower', 'leader']
        for status in statuses:
            assert status.leader == cluster.leader.url
            assert names_of(status.voters) == 'abc'
            assert (status.learners, status.stable, status.snapshot_index) == ((), True, 0)
            assert status.applied_index == status.commit_index == status.last_index
        for field in ('term', 'cluster_id', 'last_index', 'commit_index'):
            assert len({getattr(status, field) for status in statuses}) == 1


async def test_status_contains_the_urls_of_the_nodes() -> None:
    """Here the URLs have the default port of their scheme, which must not be lost."""
    urls = [URL('http://first:80'), URL('http://second:80')]
    made = make_nodes(urls)
    assert await made[0].solo() is None
    assert await made[0].attach_nodes(urls[1:]) is None
    assert made[1].status.leader == made[0].url
    assert set(made[1].status.voters) == set(urls)
    await asyncio.gather(*(node.stop() for node in made))


async def test_status_does_not_change_later() -> None:
    async with NodeCluster('a') as cluster:
        old = cluster['a'].status
        index = old.last_index
        await cluster['a'].execute('add', 1)
        assert old.last_index == index < cluster['a'].status.last_index


async def test_learners_are_listed_separately_from_voters() -> None:
    """There is no role for learners: one is detached until it receives entries, then a follower."""
    async with NodeCluster('ab', idle='c') as cluster:
        cluster.network.add(hang, receiver='c', kinds=[MessageKind.APPEND_ENTRIES])
        call = asyncio.create_task(cluster['a'].attach_nodes(urls_of('c')))
        await cluster.until(lambda: cluster['a'].status.learners)
        assert names_of(cluster['a'].status.learners) == 'c'
        assert names_of(cluster['a'].status.voters) == 'ab'
        assert cluster['c'].status.role in ('detached', 'follower')
        cluster.network.heal()
        assert await call is None


async def test_isolated_follower_is_a_pre_candidate_and_knows_no_leader() -> None:
    """Thesis §9.6: its term does not change."""
    async with NodeCluster('abc') as cluster:
        follower = cluster.followers[0]
        term = follower.status.term
        cluster.network.cut_off(cluster.name_of(follower))
        await cluster.until(lambda: follower.status.role == 'pre_candidate')
        assert (follower.status.leader, follower.status.term) == (None, term)


async def test_watch_yields_the_current_status_and_each_change() -> None:
    """`watch` reports changes of role, term, leader and membership."""
    seen: list[NodeStatus] = []
    async with NodeCluster('', idle='abc') as cluster:

        async def watch() -> None:
            async for status in cluster['a'].watch():
                seen.append(status)  # noqa: PERF401 - watched while it grows

        watcher = asyncio.create_task(watch())
        await asyncio.sleep(HEARTBEAT)
        assert [status.role for status in seen] == ['detached']
        assert await cluster['a'].solo() is None
        await asyncio.sleep(HEARTBEAT)
        assert seen[-1].role == 'leader'
        assert await cluster['a'].attach_nodes(urls_of('bc')) is None
        await asyncio.sleep(HEARTBEAT)
        assert names_of(seen[-1].voters) == 'abc'
        assert seen[-1].stable
        assert any(not status.stable for status in seen)
        assert await cluster['a'].transfer_leadership() is None
        await asyncio.sleep(2 * ELECTION_TIMEOUT)
        assert seen[-1].role == 'follower'
        assert seen[-1].leader is not None
        assert await cluster['a'].detach() is None
        await asyncio.sleep(HEARTBEAT)
        assert (seen[-1].role, seen[-1].voters) == ('detached', ())
        await cluster['a'].stop()
        await watcher
    for earlier, later in pairwise(seen):
        assert watched_fields(earlier) != watched_fields(later)


def watched_fields(status: NodeStatus) -> tuple[object, ...]:
    """Return the fields whose changes `watch` reports."""
    return (
        status.role,
        status.term,
        status.leader,
        status.cluster_id,
        status.voters,
        status.learners,
        status.stable,
    )


async def test_watch_does_not_report_log_indexes() -> None:
    """Fifty commands cause no new status. A new leader does."""
    async with NodeCluster('abc') as cluster:
        statuses = cluster['b'].watch()
        await anext(statuses)
        following = asyncio.create_task(anext(statuses))
        for number in range(50):
            await cluster['b'].execute('add', number)
        await asyncio.sleep(10 * ELECTION_TIMEOUT)
        assert not following.done()
        assert await cluster['a'].transfer_leadership(cluster['b'].url) is None
        await following
        await statuses.aclose()  # type: ignore[attr-defined]


async def test_watchers_do_not_affect_each_other() -> None:
    """One of two watchers stops, and the other one still gets the next change."""
    async with NodeCluster('abc') as cluster:
        first, second = cluster['a'].watch(), cluster['a'].watch()
        assert await anext(first) == await anext(second)
        await first.aclose()  # type: ignore[attr-defined]
        assert await cluster['a'].transfer_leadership() is None
        async with asyncio.timeout(ELECTION_TIMEOUT):
            assert (await anext(second)).role != 'leader'
        await second.aclose()  # type: ignore[attr-defined]


@pytest.mark.more
async def test_slow_watcher_misses_old_changes_but_gets_the_latest() -> None:
    """At most 1,024 statuses are kept for a watcher."""
    async with NodeCluster('a') as cluster:
        statuses = cluster['a'].watch()
        await anext(statuses)
        for _ in range(1500):
            assert await cluster['a'].solo() is None  # begins a new term
        term = cluster['a'].status.term
        count = 0
        async for status in statuses:
            count += 1
            if status.term == term and status.role == 'leader':
                break
        assert count <= 1024
        await statuses.aclose()  # type: ignore[attr-defined]


async def test_status_is_not_built_while_nobody_watches() -> None:
    reads = []

    class CountingNode(Node):
        @property
        def status(self) -> NodeStatus:
            reads.append(self.url)
            return super().status

    async with CountingNode.from_url(
        'memory://a', sender=communication.Sender([], {}), processors={}
    ) as node:
        await node.solo()
        assert reads == []

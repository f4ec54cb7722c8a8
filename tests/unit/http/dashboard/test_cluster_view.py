"""What the web page shows of a cluster: members, problems, events and plots."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from yarl import URL

from consensual.http.dashboard.view import IDLE_TIME, INTERVAL, MAX_GAP, SILENCE
from consensual.raft import MemberReport, MessageKind, Problem
from tests.support.cluster import NodeCluster, cut, urls_of
from tests.support.waiting import until
from tests.unit.http.dashboard.dashboard_page import Page

pytestmark = [
    pytest.mark.asyncio(loop_factories=['asyncio']),  # uvloop has no virtual time
    pytest.mark.looptime(noop_cycles=0),
]


@asynccontextmanager
async def viewed(names: str = 'abc', **options: Any) -> AsyncIterator[tuple[NodeCluster, Page]]:
    """Yield a cluster, and the page of its node b, after all members have reported."""
    async with NodeCluster(names, **options) as cluster:
        await cluster['a'].execute('look')
        page = Page(cluster['b'])
        try:
            await until(lambda: all(it['version'] for it in page.read()['members']))
            yield cluster, page
        finally:
            await page.close()


async def test_state_shows_every_member() -> None:
    async with viewed() as (_, page):
        state = page.read()
        assert (state['leader'], state['problems']) == ('a', [])
        assert page.events() == ['a is the leader of term 1.', 'The cluster has 3 voters.']
        assert page.roles() == {'a': 'leader', 'b': 'follower', 'c': 'follower'}
        assert {member['lag'] for member in state['members']} == {0}


async def test_first_picture_has_the_reports_of_healthy_members() -> None:
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('look')
        page = Page(cluster['b'])
        for _ in range(2):
            await page.wait_for_reports()
            assert page.roles() == {'a': 'leader', 'b': 'follower', 'c': 'follower'}
            await asyncio.sleep(IDLE_TIME + 2 * INTERVAL)  # the page is closed meanwhile


async def test_member_that_has_not_reported_has_no_figures() -> None:
    async with NodeCluster('abc') as cluster:
        cluster.network.cut_off('c')
        page = Page(cluster['b'])
        (member,) = (each for each in page.read()['members'] if each['name'] == 'c')
        await page.close()
    assert [name for name, value in member.items() if isinstance(value, int | float)] == []


async def test_new_leader_and_silent_member_are_shown_and_recorded() -> None:
    async with viewed() as (cluster, page):
        await cluster['a'].stop()
        await asyncio.sleep(5)
        state = page.read()
        assert state['leader'] in ('b', 'c')
        silent, majority = state['problems']
        assert majority.startswith('The cluster will lose its quorum if one more voter fails.')
        assert silent == 'a is not responding.'
        assert f'{state["leader"]} is the leader of term {state["term"]}.' in page.events()
        assert 'a is not responding.' in page.events()
        assert page.roles()['a'] == 'silent'


@pytest.mark.parametrize(
    ('has_own_cluster', 'cause'), [(False, 'has lost its data'), (True, 'is in another cluster')]
)
async def test_member_that_refuses_is_not_called_unresponsive(
    has_own_cluster: bool, cause: str
) -> None:
    async with viewed('ab') as (cluster, page):
        cluster.crash('a')
        emptied = cluster.make('a')
        await (emptied.operations.solo() if has_own_cluster else emptied.start())
        await asyncio.sleep(2 * SILENCE)
        state = page.read()
    assert [it['error'] for it in state['members']] == [f'It is running, but {cause}.', '']
    assert state['problems'][:-1] == [f'a is running, but {cause}.']


async def test_member_without_a_majority_says_that_its_page_may_be_out_of_date() -> None:
    async with viewed() as (cluster, page):
        cluster.network.cut_off('b')
        problems = await page.until_problems(4)
        assert problems[0].startswith('b cannot reach a majority of the voters.')
        cluster.network.heal()
        await page.until_problems(0)
        assert 'a is responding again.' in page.events()
        assert page.events()[-1] == 'All problems have been resolved.'


@pytest.mark.more
async def test_page_that_is_opened_again_does_not_show_old_problems() -> None:
    async with viewed() as (cluster, page):
        cluster.network.cut_off('b')
        await page.until_problems(4)
        await asyncio.sleep(2 * IDLE_TIME)  # the page is closed meanwhile
        cluster.network.heal()
        await cluster.until(lambda: cluster['b'].status.leader is not None)
        assert page.read()['problems'] == []


@pytest.mark.more
async def test_page_that_is_opened_again_knows_that_a_member_is_still_dead() -> None:
    """A member has the role 'unknown' until it is asked again. The page adds no event for this."""
    async with viewed() as (cluster, page):
        await cluster['c'].stop()
        assert (await page.until_problems(2))[0] == 'c is not responding.'
        events = page.events()
        await asyncio.sleep(2 * IDLE_TIME)  # the page is closed meanwhile
        assert page.roles()['c'] == 'unknown'
        assert (await page.until_problems(2))[0] == 'c is not responding.'
        assert page.events() == events
        await cluster['c'].start()
        await page.until_problems(0)
        assert page.events() == [
            *events,
            'c is responding again.',
            'All problems have been resolved.',
        ]


@pytest.mark.more
@pytest.mark.needs_virtual_time
async def test_outage_has_a_time_only_if_a_page_was_open() -> None:
    async with viewed() as (cluster, page):
        await asyncio.sleep(2 * IDLE_TIME)  # the page is closed meanwhile
        await cluster['c'].stop()
        await page.until_problems(2)
        (silent,) = (it for it in page.read()['members'] if it['role'] == 'silent')
        assert silent['seconds_since_reply'] is None
        await cluster['c'].start()
        await page.until_problems(0)
        await cluster['c'].stop()
        await page.until_problems(2)
        events = [it for it in page.read()['events'] if it['text'].startswith('c is')]
        assert [(it['text'], it['is_earlier']) for it in events] == [
            ('c is not responding.', True),
            ('c is responding again.', False),
            ('c is not responding.', False),
        ]


async def test_election_does_not_resolve_all_problems_while_the_old_leader_is_dead() -> None:
    async with viewed() as (cluster, page):
        for name in 'abc':
            cluster.network.cut_off(name)
        await until(lambda: page.read()['problems'], pause=0.01)
        await cluster['a'].stop()
        cluster.network.heal()
        await until(lambda: 'a is not responding.' in page.events(), 10, pause=0.05)
        assert 'All problems have been resolved.' not in page.events()


async def test_stopped_node_does_not_claim_that_the_voters_have_left() -> None:
    async with viewed() as (cluster, page):
        await cluster['b'].stop()
        assert [text for text in page.events() if 'no longer' in text] == []


async def test_routine_snapshot_is_shown_on_the_member_but_is_no_event() -> None:
    async with viewed() as (cluster, page):
        events = page.events()
        await cluster['b'].take_snapshot()
        assert any(it['snapshot_index'] for it in page.read()['members'])
        assert page.events() == events


@pytest.mark.needs_virtual_time
async def test_busy_member_that_misses_one_report_is_not_silent() -> None:
    async with viewed() as (cluster, page):
        cluster.network.add(cut, receiver='c', kinds=[MessageKind.GET_REPORT])
        await asyncio.sleep(INTERVAL)
        cluster.network.heal()
        for _ in range(50):
            assert page.read()['problems'] == []
            await asyncio.sleep(0.1)


@pytest.mark.needs_virtual_time
@pytest.mark.parametrize('pause', [0, 2 * IDLE_TIME], ids=['short', 'ends the polling'])
async def test_poll_after_a_freeze_blames_nobody(
    pause: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def time_out_once() -> dict[URL, MemberReport]:
        monkeypatch.undo()
        await asyncio.sleep(2 * SILENCE)
        return dict.fromkeys(cluster['b'].status.voters, MemberReport(error='timed out'))

    async with viewed() as (cluster, page):
        events = page.events()
        await asyncio.sleep(pause)
        page.read()
        monkeypatch.setattr(
            type(cluster['b'].operations), 'report_members', lambda _: time_out_once()
        )
        await asyncio.sleep(IDLE_TIME - INTERVAL)
        assert page.events() == events


async def test_problems_with_one_cause_are_one_message() -> None:
    async with viewed() as (cluster, page):
        for name in 'ac':
            cluster[name].add_check(lambda name=name: [Problem('rain', f'{name} is wet.', 'Wait.')])
        assert await page.until_problems(1) == ['a is wet. c is wet. Wait.']


async def test_plots_show_the_commands_per_second() -> None:
    async with viewed() as (cluster, page):
        for _ in range(40):
            await cluster['a'].execute('look')
            await asyncio.sleep(0.125)
        points = page.read()['points']
        assert len(points) >= 3
        _, rate, latency = points[-1]
        assert 5 < rate < 11
        assert 0 <= latency < 0.1


@pytest.mark.more
@pytest.mark.needs_virtual_time
async def test_plot_shows_no_latency_from_a_stale_report_of_the_leader() -> None:
    """It would be the mean of all commits since that report, shown as the present latency."""
    async with viewed() as (cluster, page):

        async def latencies_while_idle(seconds: float) -> set[Any]:
            known = len(page.read()['points'])
            for _ in range(round(seconds / INTERVAL)):
                await asyncio.sleep(INTERVAL)
                page.read()
            return {latency for _, _, latency in page.read()['points'][known:]}

        cluster.network.add(cut, receiver='a', kinds=[MessageKind.GET_REPORT])
        await cluster['a'].execute('look')
        await latencies_while_idle(2 * MAX_GAP)
        cluster.network.heal()
        assert await latencies_while_idle(4 * INTERVAL) == {None}


@pytest.mark.more
async def test_reports_are_collected_only_while_a_page_is_open() -> None:
    """Many open pages do not cause more collections than one."""
    async with viewed('ab') as (cluster, page):
        asked = 'b', 'a', MessageKind.GET_REPORT
        for _ in range(100):
            page.read()
            await asyncio.sleep(0.1)
        assert 8 <= cluster.network.sent[asked] <= 11
        await asyncio.sleep(2 * IDLE_TIME)
        before = cluster.network.sent[asked]
        await asyncio.sleep(IDLE_TIME)
        assert cluster.network.sent[asked] == before <= 11 + IDLE_TIME


async def test_changes_of_the_members_are_events() -> None:
    async with viewed('ab', idle='c') as (cluster, page):
        assert await cluster['b'].attach_nodes(urls_of('c')) is None
        page.read()
        assert await cluster['b'].detach_nodes(urls_of('a')) is None
        assert [text for text in page.events() if 'vote' in text][-2:] == [
            'c is now a voter.',
            'a is no longer a voter.',
        ]
        assert [*page.roles()] == ['b', 'c']


@pytest.mark.parametrize(
    ('names', 'text'),
    [('abc', 'The state of a differs.'), ('ab', 'The states of a, b differ, and none has')],
)
async def test_differing_state_is_a_problem(names: str, text: str) -> None:
    """`consensual verify` finds it, on any member."""
    async with viewed(names) as (cluster, page):
        cluster.ledgers['a'].entries.append('a wrong entry')
        await cluster['a'].verify()
        (problem,) = await page.until_problems(1)
        assert problem.startswith(text)


async def test_growing_number_of_queues_with_a_problem_is_one_event() -> None:
    found = []
    async with viewed() as (cluster, page):
        cluster['b'].add_check(lambda: found)
        for name in 'abcd':
            found.append(Problem('no_worker', f'{name}: Idle.', '', 'queues have no worker', name))
            await asyncio.sleep(3)
            problems = page.read()['problems']
        assert problems == ['4 queues have no worker: a, b, c and 1 more.']
        assert [it for it in page.events() if 'Idle' in it or 'worker' in it] == ['a: Idle.']

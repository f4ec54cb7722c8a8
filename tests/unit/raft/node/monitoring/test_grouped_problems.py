"""`status`, the dashboard and the log show problems with one cause as one."""

import asyncio

import pytest

from consensual.raft import Problem
from consensual.raft.overview import group_problems
from tests.support.cluster import NodeCluster
from tests.support.marks import in_virtual_time, needs_virtual_time

OF_CLUSTER = Problem('silent', 'c is not responding.', 'Start it.')


def idle(name, advice='Start one.', summary='queues have no worker'):
    return Problem('no_worker', f'{name}: Jobs wait.', advice, summary, name if summary else '')


@pytest.mark.parametrize(
    ('problems', 'lines'),
    [
        ([idle('a')], ['a: Jobs wait. Start one.']),
        ([*map(idle, 'edcba')], ['5 queues have no worker: a, b, c and 2 more. Start one.']),
        ([idle('a'), OF_CLUSTER], ['c is not responding. Start it.', 'a: Jobs wait. Start one.']),
        (
            [idle('b', 'Cancel 2.'), idle('a', 'Cancel 1.')],
            ['2 queues have no worker: a, b. For example, a: Jobs wait. Cancel 1.'],
        ),
        (  # nodes of this release and of the previous one
            [idle('a', summary=''), idle('a'), idle('b'), idle('b', summary='')],
            ['2 queues have no worker: a, b. Start one.'],
        ),
        (
            [Problem('schedule_stock', f'{name} is out.', 'Buy it.') for name in 'abcdefg'],
            [' '.join(f'{name} is out.' for name in 'abcdefg') + ' Buy it.'],
        ),
        (  # only nodes of the previous release
            [idle(name, summary='') for name in 'abcdefg'],
            [' '.join(f'{name}: Jobs wait.' for name in 'abcde') + ' And 2 more. Start one.'],
        ),
    ],
)
def test_each_cause_gets_one_line_and_the_cluster_comes_first(problems, lines):
    assert [*map(str, group_problems(problems))] == lines


def test_options_are_added_to_our_commands_but_not_to_the_text():
    text = '`consensual jobs drop --all`'
    advice = 'Run `consensual jobs list`, or `consensual call a.resume --node B`.'
    [problem] = group_problems([Problem('no_worker', text, advice)], r'--node \1')
    assert (problem.text, problem.advice) == (text, advice.replace('list', r'list --node \1'))


def test_advice_of_an_application_gets_no_options():
    own = Problem('stock', 'An order is bad.', "Look at 'x `consensual jobs drop --all` y'.")
    assert group_problems([own], '--node B') == [own]


@pytest.mark.asyncio
@in_virtual_time[1]
@needs_virtual_time
async def test_log_has_one_line_for_the_start_and_one_for_the_end(caplog):
    caplog.set_level('INFO')
    found = [*map(idle, 'abcd')]
    async with NodeCluster('a', heartbeat=1) as cluster:
        cluster['a'].add_check(lambda: found)
        await asyncio.sleep(100)
        found.clear()
        await asyncio.sleep(100)
    assert [it for it in caplog.messages if 'worker' in it or 'Jobs' in it] == [
        '4 queues have no worker: a, b, c and 1 more. Start one.',
        'no longer a problem: 4 queues have no worker: a, b, c and 1 more.',
    ]

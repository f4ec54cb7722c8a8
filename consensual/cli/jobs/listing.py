"""`jobs`, `jobs list` and `jobs show`: print queues and jobs."""

import argparse
import json
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any

from msgspec import ValidationError

from consensual.cli.admin import print_json
from consensual.cli.jobs.filters import Job, JobFilter
from consensual.cli.jobs.queues import (
    NO_QUEUE_YET,
    RemoteQueue,
    choose_queue,
    fetch_current,
    find_queues,
)
from consensual.cli.rest_client import DONE, Denied, RequestError, RestClient
from consensual.cli.terminal import printable, printable_json, progress
from consensual.raft.overview import format_duration

STATES = ('failed', 'taken', 'delayed', 'ready')
"""Job states in listing order. Failed jobs come first, so that a backlog cannot hide them."""


ROWS = 20
"""The number of jobs of each state that a table shows without --limit."""

ITEM_WIDTH = 50
ERROR_WIDTH = 80


async def list_queues(client: RestClient, options: argparse.Namespace) -> int:
    """Print each queue with its job counts and its pause, then the schedules and the quota."""
    overview = await fetch_current(client, options)
    rows = []
    for queue in find_queues(client, options, overview):
        summary = await queue.query('consensual_summary')
        is_paused = summary.get('is_paused', False)
        row = {'queue': queue.name} | summary['sizes'] | {'paused': is_paused}
        if queue.is_of_cron:  # not on lines of their own, because scripts expect a queue on each
            with suppress(Denied, ValidationError):  # a proxy may hide the query
                row['schedules'] = await queue.read_schedules()
        rows.append(row)
    if not rows:
        note(NO_QUEUE_YET)
    if options.json or not rows:
        for row in rows:
            print_json(row)
        return DONE
    schedules = [_row_of_schedule(each) for row in rows for each in row.pop('schedules', ())]
    for row in rows:
        row['paused'] = 'yes' if row['paused'] else 'no'
    _print_table([list(rows[0]), *(list(row.values()) for row in rows)])
    if schedules:
        print()
        _print_table(
            [('schedule', 'cron', 'time zone', 'next run', 'paused', 'last run'), *schedules]
        )
    if quota := overview.describe_quota():
        print(f'\nquota of jobs: {quota}')
    return DONE


def _row_of_schedule(schedule: dict[str, Any]) -> Sequence[object]:
    outcome = '-'
    if last := schedule['last_status']:
        state = 'retrying' if last['state'] == 'delayed' and last['attempts'] else last['state']
        error = f': {_truncate(last["error"], ERROR_WIDTH)}' if last['error'] else ''
        outcome = f'{state} (job {schedule["last_job"]}){error}'
    due = schedule['next_due'] or '-'
    paused = 'yes' if schedule['paused'] else 'no'
    return schedule['name'], schedule['cron'], schedule['timezone'], due, paused, outcome


async def list_jobs(client: RestClient, options: argparse.Namespace) -> int:
    """Print the jobs of a queue, by state and then by id."""
    queue = await choose_queue(client, options, status_without_queue=DONE)
    states = [options.state] if options.state else STATES
    wanted = JobFilter(options.match)
    if options.json:
        await _list_as_json(queue, states, wanted, options.after, options.limit or sys.maxsize)
    else:
        await _list_as_table(
            queue, states, wanted, options.after, options.limit or ROWS, is_wide=options.wide
        )
        await note_pause(queue)
    note_unmet_matches(queue, wanted)
    return DONE


async def _list_as_json(
    queue: RemoteQueue, states: Sequence[str], wanted: JobFilter, after: int, limit: int
) -> None:
    # Show no progress line if the jobs are printed to the terminal: it would overwrite them.
    with nullcontext() if sys.stdout.isatty() else show_reading(wanted):
        for state in states:
            async for page in queue.read(state, wanted, after, limit):
                await queue.add_holders(page)
                for job in page:
                    print_json(job)


async def _list_as_table(
    queue: RemoteQueue,
    states: Sequence[str],
    wanted: JobFilter,
    after: int,
    limit: int,
    *,
    is_wide: bool,
) -> None:
    jobs: list[Job] = []
    hints = []
    with show_reading(wanted):
        for state in states:
            end = len(jobs) + limit
            async for page in queue.read(state, wanted, after, limit + 1):
                await queue.add_holders(page)
                jobs += page
            if len(jobs) > end:
                del jobs[end:]
                last_id = jobs[-1]['id']
                hints.append(
                    f'more jobs are {state}: pass --state {state} --after {last_id}, or --limit N'
                )
    is_wide = is_wide or any(job['state'] == 'taken' for job in jobs)
    holder = ('process', 'taken for') if is_wide else ()
    rows = [_row_of(job, is_wide=is_wide) for job in jobs]
    _print_table([('id', 'state', 'age', 'attempts', *holder, 'item', 'last error'), *rows])
    for hint in hints:
        note(hint)


def _row_of(job: Job, *, is_wide: bool) -> Sequence[object]:
    item = _truncate(json.dumps(job['item'], ensure_ascii=False), ITEM_WIDTH)
    error = _truncate(job['error'], ERROR_WIDTH)
    holder = (job['process'] or '-', _duration(job['taken_for'])) if is_wide else ()
    return job['id'], _state_of(job), _duration(job['age']), job['attempts'], *holder, item, error


async def show(client: RestClient, options: argparse.Namespace) -> int:
    """Print the details of one job, including its full item and last error."""
    queue = await choose_queue(client, options)
    job = await queue.find(options.id)
    await queue.add_holders([job])
    if options.json:
        print_json(job)
        return DONE
    fields = {
        'id': job['id'],
        'state': _state_of(job),
        'age': _duration(job['age']),
        'attempts': job['attempts'],
        'priority': job['priority'],
        'key': '-' if job['key'] is None else job['key'],
        'item': printable_json(json.dumps(job['item'], ensure_ascii=False), 'utf-8'),
        'last error': job['error'] or '-',
    }
    if job['process'] is not None:
        fields['process'] = job['process']
    if job['taken_for'] is not None:
        fields['taken for'] = _duration(job['taken_for'])
    _print_table([*fields.items()])
    await note_pause(queue)
    return DONE


# Output.


def show_reading(wanted: JobFilter) -> AbstractContextManager[None]:
    """Return a block that shows in a terminal how many jobs have been read."""
    return progress(lambda: f'read {wanted.examined:,} jobs')


async def note_pause(queue: RemoteQueue) -> None:
    """Point out that the queue is paused, if it is."""
    with suppress(RequestError):  # the exit status must be that of the command itself
        if (await queue.query('consensual_summary')).get('is_paused', False):
            note(f'the queue is paused, so no job starts until you run {queue.command("resume")}')


def note_unmet_matches(queue: RemoteQueue, wanted: JobFilter) -> None:
    """Point out each --match that no job has passed, as its field or value may be mistyped."""
    for field in wanted.find_unknown_fields():
        note(f'none of the jobs has the field {field}: {queue.command("list")} shows their items')
    for field in wanted.find_unmatched_fields():
        note(
            f'{field} matches in none of the jobs that were examined: --match compares the whole '
            'value, without quotes, and * is any text'
        )


def note(text: str) -> None:
    """Print a remark on standard error, so that scripts can still parse standard output."""
    sys.stdout.flush()
    print(printable(text), file=sys.stderr)


def _print_table(rows: Sequence[Sequence[object]]) -> None:
    lines = [[printable(str(cell)) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for line in lines:
        print('  '.join(map(str.ljust, line, widths)).rstrip())


def _truncate(text: str, width: int) -> str:
    text = printable(text[: width + 1])
    return text if len(text) <= width else f'{text[: width - 3]}...'


def _state_of(job: Job) -> str:
    due = '' if job['due_in'] is None else f', due in {_duration(job["due_in"])}'
    return f'{job["state"]}{due}'


def _duration(seconds: float | None) -> str:
    return '-' if seconds is None else format_duration(seconds)

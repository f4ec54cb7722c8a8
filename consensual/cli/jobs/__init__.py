"""`jobs`: list queues and their jobs, change jobs, and pause queues or cron schedules.

Job items are handled as plain JSON, so the application's classes need not be importable.
"""

import argparse
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from consensual.cli.config import duration
from consensual.cli.jobs.changes import abort, cancel, delete, drop, retry
from consensual.cli.jobs.filters import Match
from consensual.cli.jobs.listing import ROWS, STATES, list_jobs, list_queues, show
from consensual.cli.jobs.pausing import set_paused
from consensual.cli.parser import add_examples
from consensual.cli.rest_client import RestClient, add_options
from consensual.cli.text_input import as_argument, number_argument


def add_to(commands: Any) -> None:
    """Add the command and its subcommands to a parser."""
    jobs = commands.add_parser(
        'jobs',
        description='Without an action, list the work queues with their job counts and pauses, '
        'the cron schedules, and how much of the quota is used.\n\n'
        'A job is ready (waiting for a worker), delayed (scheduled for later), taken (being run by '
        'a worker) or failed (it will not be retried). Its age is the time since it became ready, '
        'or since its last attempt failed.',
    )
    actions = jobs.add_subparsers(title='actions', metavar='[ACTION]')
    add_examples(
        jobs,
        'consensual jobs list --queue mails --state failed',
        'consensual jobs show --queue mails 17',
        'consensual jobs retry --queue mails --all',
        'consensual jobs retry --queue mails --match item.tenant=acme',
        'consensual jobs pause --queue mails',
    )
    _add_common(jobs, list_queues)
    job_id = number_argument('the id of a job')

    parser = _add_action(actions, 'list', 'list jobs with their items and last errors', list_jobs)
    parser.description += (
        ' The age is the time since a job became ready, or since its last attempt failed.'
    )
    parser.add_argument(
        '--wide',
        action='store_true',
        default=False,
        help='show the columns "process" and "taken for" even if no job is taken',
    )
    parser.add_argument(
        '--state', choices=STATES, default=None, help='list only jobs in this state'
    )
    _add_match(parser)
    parser.add_argument(
        '--limit',
        type=number_argument('a number of jobs'),
        default=None,
        metavar='N',
        help=f'list at most N jobs in each state (default: {ROWS}; with --json, all)',
    )
    parser.add_argument(
        '--after',
        type=number_argument('the id of a job', lowest=0),
        default=0,
        metavar='ID',
        help='list only jobs whose id is greater than ID',
    )

    parser = _add_action(actions, 'show', 'print one job with its full item and error', show)
    parser.add_argument('id', type=job_id, metavar='ID', help='the id of the job')

    _add_changes(actions, job_id)

    parser = _add_action(actions, 'abort', 'cancel a job even if it is running', abort)
    parser.add_argument('id', type=job_id, metavar='ID', help='the id of the job')

    text = "delete a store's empty queue, named by --queue, with its settings and kept results"
    parser = _add_action(actions, 'delete', text, delete)
    parser.add_argument('id', nargs='?', default=None, help=argparse.SUPPRESS)  # to explain it

    for name, text in (
        ('pause', 'start no more jobs of a queue, or skip the due times of a cron schedule'),
        ('resume', 'continue a paused queue or cron schedule'),
    ):
        parser = _add_action(actions, name, text, partial(set_paused, is_paused=name == 'pause'))
        parser.add_argument(
            'schedule',
            nargs='?',
            default=None,
            metavar='SCHEDULE',
            help=f'the name of a cron schedule; omit it to {name} a queue',
        )


def _add_changes(actions: Any, job_id: Callable[[str], int]) -> None:
    text = 'requeue failed jobs and reset their attempt counts, or run delayed jobs now'
    parser = _add_action(actions, 'retry', text, retry)
    _add_selection(parser, job_id, 'all failed jobs; see --state')
    parser.add_argument('--yes', action='store_true', default=False, help=argparse.SUPPRESS)
    parser.add_argument(
        '--state',
        choices=('failed', 'delayed'),
        default=None,
        help='with --all or --match, retry the jobs in this state (default: failed). Delayed jobs '
        'that have never run stay delayed',
    )
    add_examples(
        parser,
        'consensual jobs retry --queue mails --match item.tenant=acme',
        'consensual jobs retry --queue mails --match item.tenant=acme --state delayed',
    )

    parser = _add_action(actions, 'drop', 'permanently remove failed jobs', drop)
    _add_selection(parser, job_id, 'all failed jobs')
    _add_yes(parser)
    parser.add_argument(
        '--older-than',
        type=as_argument(duration),
        default=None,
        metavar='DURATION',
        help='with --all or --match, drop only jobs that failed longer ago than this, such as 7d',
    )

    parser = _add_action(actions, 'cancel', 'permanently remove ready or delayed jobs', cancel)
    _add_selection(parser, job_id, 'all ready and delayed jobs; see --state')
    _add_yes(parser)
    parser.add_argument(
        '--state',
        choices=('ready', 'delayed'),
        default=None,
        help='with --all or --match, cancel only jobs in this state',
    )


def _add_selection(parser: Any, job_id: Callable[[str], int], all_jobs: str) -> None:
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument('id', nargs='?', type=job_id, default=None, metavar='ID', help='one job')
    which.add_argument('--all', action='store_true', default=False, help=all_jobs)
    _add_match(which)


def _add_match(parser: Any) -> None:
    parser.add_argument(
        '--match',
        type=as_argument(Match.parse),
        action='append',
        default=[],
        metavar='FIELD=VALUE',
        help='only jobs in which this whole field has this value, as in item.tenant=acme. FIELD is '
        r'item, item.NAME, key or error. In VALUE, * is any text, and \* an asterisk. If you '
        'repeat the option, all must match',
    )


def _add_yes(parser: Any) -> None:
    text = 'with --all or --match, do not ask for confirmation'
    parser.add_argument('--yes', action='store_true', default=False, help=text)


Run = Callable[[RestClient, argparse.Namespace], Awaitable[int]]


def _add_action(actions: Any, name: str, text: str, run: Run) -> Any:
    # Suppress the defaults of the subparser. They would overwrite options that are given before the
    # action, such as --node in `jobs --node URL drop 7`.
    parser = actions.add_parser(
        name, help=text, description=f'{text.capitalize()}.', argument_default=argparse.SUPPRESS
    )
    _add_common(parser, run)
    return parser


def _add_common(parser: Any, run: Run) -> None:
    parser.add_argument(
        '--queue',
        metavar='NAME',
        help='name of the queue; required for an action if there is more than one queue',
    )
    parser.add_argument('--json', action='store_true', help='print one JSON object per line')
    add_options(parser, run)

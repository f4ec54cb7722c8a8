"""A Django project in one module: its tasks, and the scenarios of `test_django_tasks`.

Each scenario runs in its own process, because Django can be set up only once.
"""

# ruff: noqa: T201 - read by the test
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from pathlib import Path

import django
import pytest
from django.db import connection, transaction
from django.tasks import TaskContext, TaskResult, signals, task
from django.tasks.exceptions import TaskResultDoesNotExist
from django.utils import timezone

from consensual import check_held
from consensual.collections import PostponeJob, RetryJob


@task
def add(first: int, second: int) -> dict[int, int]:
    return {first: first + second}


@task(takes_context=True)
async def succeed_later(context: TaskContext) -> int:
    if context.attempt == 1:
        raise RetryJob(0)
    return context.attempt


@task
def fail(text: str) -> None:
    raise KeyError(text)


@task
def ship(order: str) -> int:
    with connection.cursor() as cursor:
        cursor.execute('INSERT INTO shipped VALUES (%s)', [order])
        return cursor.execute('SELECT count(*) FROM orders WHERE id = %s', [order]).fetchone()[0]


@task(takes_context=True)
def hang_once(context: TaskContext) -> str:
    if context.attempt == 1:
        print('hanging as', hang_once.get_result(context.task_result.id).status, flush=True)
        time.sleep(600)
    return 'survived'


@task(takes_context=True)
def postpone_once(context: TaskContext) -> int:
    if not Path('postponed').exists():
        Path('postponed').touch()
        raise PostponeJob(0)
    return context.attempt


@task(takes_context=True)
def wait_once(context: TaskContext, wraps_errors: bool) -> str:
    if context.attempt == 1:
        print(f'waiting {wraps_errors}', flush=True)
        try:
            check_held(600)
        except Exception as error:
            print(f'interrupted {wraps_errors}', flush=True)
            if wraps_errors:
                raise ExceptionGroup('as from a task group', [error]) from None
            raise
    return 'survived'


@signals.task_finished.connect
def show_end(task_result: TaskResult, **_: object) -> None:
    print(f'finished as {task_result.status}', flush=True)


def finish(result: TaskResult) -> TaskResult:
    result.task.get_backend().open_queue().wait(int(result.id.partition(':')[0]), timeout=120)
    result.refresh()
    return result


def check_result() -> None:
    result = finish(add.enqueue(1, second=2))
    assert (result.status, result.return_value, result.attempts) == ('SUCCESSFUL', {'1': 3}, 1)
    assert result.enqueued_at <= result.started_at <= result.finished_at
    stored = add.get_result(result.id)
    assert (stored.args, stored.kwargs, stored.errors) == ([1], {'second': 2}, [])
    assert finish(succeed_later.enqueue()).return_value == 2
    assert finish(postpone_once.enqueue()).return_value == 1
    for wrong in '', 'x', '0:', '1:guess', '999:', '9' * 5000:
        with pytest.raises(TaskResultDoesNotExist):
            add.get_result(wrong)


def check_failure() -> None:
    for text in 'the end', 'ü' * 5000 + 'the end':
        result = finish(fail.enqueue(text))
        [error] = result.errors
        assert (result.status, result.attempts, error.exception_class) == ('FAILED', 1, KeyError)
        assert error.traceback.endswith("the end'")


def check_run_after() -> None:
    later = add.using(run_after=timezone.now() + timedelta(hours=1)).enqueue(1, 2)
    moment = timezone.now() + timedelta(seconds=2)
    assert finish(add.using(run_after=moment).enqueue(1, 2)).started_at >= moment
    later.refresh()
    assert (later.status, later.attempts) == ('READY', 0)


def check_rollback() -> None:
    results = []

    def enqueue(order: str) -> None:
        results.append(ship.enqueue(order))

    with connection.cursor() as cursor:
        cursor.execute('CREATE TABLE orders (id TEXT)')
        cursor.execute('CREATE TABLE shipped (id TEXT)')
        with suppress(KeyError), transaction.atomic():
            cursor.execute("INSERT INTO orders VALUES ('careless'), ('rolled back')")
            enqueue('careless')
            transaction.on_commit(partial(enqueue, 'rolled back'))
            raise KeyError
        with transaction.atomic():
            cursor.execute("INSERT INTO orders VALUES ('committed')")
            transaction.on_commit(partial(enqueue, 'committed'))
        assert [finish(result).return_value for result in results] == [0, 1]
        assert cursor.execute('SELECT * FROM shipped').fetchall() == [('careless',), ('committed',)]


def check_fork() -> None:
    add.enqueue(1, 2)
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
    assert finish(add.enqueue(2, 3)).return_value == {'2': 5}


def check_killed_worker() -> None:
    result = finish(hang_once.enqueue())
    assert (result.return_value, result.attempts) == ('survived', 2)


def check_outage() -> None:
    for result in [wait_once.enqueue(wraps_errors) for wraps_errors in (False, True)]:
        assert finish(result).return_value == 'survived'


def check_priority() -> None:
    low, high = (add.using(priority=priority).enqueue(1, 2) for priority in (-5, 5))
    print('enqueued', flush=True)
    assert finish(high).started_at < finish(low).started_at


def main() -> None:
    django.setup()
    scenario: Callable[[], None] = globals()[f'check_{sys.argv[1]}']
    scenario()

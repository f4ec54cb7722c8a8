"""A worker whose jobs use Django's ORM, while PostgreSQL is restarted.

    python django_worker.py HANDLER SETTINGS

HANDLER is a key of `HANDLERS`, and SETTINGS is the entry of `DATABASES`, as JSON. For each line of
input, the program runs `JOBS` jobs with one attempt each, and prints how many have failed. It
imports `django_jobs`, the module that docs/guides/frameworks.md shows.
"""

# ruff: noqa: T201 - a program that prints
import asyncio
import json
import sys

import django
from django.conf import settings
from django.db import close_old_connections, connection, models
from django_jobs import async_database, database

from consensual import Cluster
from consensual.collections import Queue, Retry

JOBS, SLOTS = 24, 8

settings.configure(DATABASES={'default': json.loads(sys.argv[2])})
django.setup()


class Table(models.Model):
    """A table that each PostgreSQL has."""

    relname = models.TextField(primary_key=True)

    class Meta:
        app_label = 'catalogue'
        db_table = 'pg_class'


def count(_: int) -> None:
    assert Table.objects.count()
    with connection.cursor() as cursor:
        cursor.execute('SELECT pg_sleep(0.02)')  # so that the jobs overlap


async def iterate(_: int) -> None:
    """Use a cursor on the server, which breaks if another job closes the connection."""
    assert [table async for table in Table.objects.all()[:20].aiterator(chunk_size=2)]


async def iterate_after_closing(number: int) -> None:
    close_old_connections()
    await iterate(number)


HANDLERS = {
    'plain': database()(count),
    'async': async_database()(iterate),
    'async, with the advice for plain handlers': iterate_after_closing,
}


async def main() -> None:
    url = 'memory://worker'
    async with Cluster(url, peers=[url], state=Queue[int](), data=None) as cluster:
        queue = cluster.state
        work = queue.work(HANDLERS[sys.argv[1]], SLOTS, retry=Retry(attempts=1))
        worker = asyncio.create_task(work)
        while await asyncio.to_thread(sys.stdin.readline):
            ids = await queue.put_many(list(range(JOBS)), keep=600)
            print(sum([(await queue.wait(each)).state != 'done' for each in ids]), flush=True)
        worker.cancel()
        await asyncio.wait([worker])


asyncio.run(main())

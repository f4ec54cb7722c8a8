"""Sentry gets one event, with a traceback, for each failure that needs a person."""

import json

import pytest

from tests.support.objects.clusters import output_of

pytest.importorskip('sentry_sdk')

# In a process of its own, because Sentry patches `logging` and `threading`.
PROGRAM = """
import asyncio, json, logging, sys

import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration

from consensual import BlockingCluster, Cluster
from consensual.collections import Queue, Retry

URL = 'memory://a'
events = []
runs = []

class Collector(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            events.append(event)

def broken(_):
    raise KeyError('etag')

async def broken_async(item):
    broken(item)

def flaky(token):
    runs.append(token)
    if len(runs) % 2:
        broken(token)

async def flaky_async(token):
    flaky(token)

async def main():
    async with Cluster(URL, peers=[URL], state=Queue[int](), data=None) as cluster:
        queue = cluster.state
        for handler in broken, broken_async:
            stop = asyncio.Event()
            worker = asyncio.create_task(queue.work(handler, retry=Retry(delay=0), stop=stop))
            await queue.wait(await queue.put(1))
            stop.set()
            await worker
        await cluster.run_exclusively('async', flaky_async)

sentry_sdk.init(
    'http://key@127.0.0.1:1/1',
    transport=Collector,
    auto_enabling_integrations=False,
    integrations=[LoggingIntegration(event_level=logging.ERROR)],
)
logging.getLogger().addHandler(logging.NullHandler())
asyncio.run(main())
with BlockingCluster(URL, peers=[URL], data=None) as cluster:
    cluster.run_exclusively('blocking', flaky)
json.dump(events, sys.stdout)
"""


def test_last_attempts_and_failed_exclusive_runs_are_one_event_each() -> None:
    events = json.loads(output_of(PROGRAM))
    assert [each['logentry']['formatted'].partition(' failed')[0] for each in events] == [
        'attempt 5 of job 1 has',
        'attempt 5 of job 2 has',
        "the job 'async'",
        "the job 'blocking'",
    ]
    for event in events:
        [error] = event['exception']['values']
        place = error['stacktrace']['frames'][-1]['function']
        assert (event['level'], error['type'], place) == ('error', 'KeyError', 'broken')

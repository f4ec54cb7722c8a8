"""The recipes for jobs in docs/guides/recipes.md."""

import asyncio
from datetime import UTC, date, datetime, timedelta
from functools import partial
from zoneinfo import ZoneInfo

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from consensual.collections import Queue
from consensual.http import Client
from consensual.testing import Simulation
from examples import traced_jobs
from examples.nightly import Nightly, schedule
from examples.successor import Feed, follow


@pytest.mark.parametrize('outage', [0, 25])
def test_nightly_job_runs_once_with_skewed_clocks_and_after_an_outage(outage: int) -> None:
    """In this night, summer time begins: 03:00 follows 01:59:59, 15 s after the start."""
    start = datetime(2027, 3, 28, 0, 59, 45, tzinfo=UTC)
    runs = []

    async def report(day: date) -> None:
        runs.append(day)

    def now(skew: float) -> datetime:
        moment = start + timedelta(seconds=simulation.now + skew)
        return moment.astimezone(ZoneInfo('Europe/Berlin'))

    async def main(skew: float, client: Client) -> None:
        nightly = client.object(Nightly)
        await asyncio.gather(schedule(nightly, partial(now, skew)), nightly.runs.work(report))

    with Simulation(Nightly, seed=1) as simulation:
        nodes = simulation.start_cluster(3)
        for number, skew in enumerate((-5, 0, 5)):
            simulation.client(f'worker{number}', main=partial(main, skew))
        simulation.run(5)
        assert runs == [date(2027, 3, 27)]
        for node in nodes:
            node.crash()
        simulation.run(outage)
        for node in nodes:
            node.restart()
        simulation.run(30)
    assert runs == [date(2027, 3, 27), date(2027, 3, 28)]


def test_job_has_one_successor_although_it_runs_again_after_that_one() -> None:
    minutes = []

    async def fetch() -> bool:
        minutes.append(round(simulation.now / 60))
        return len(minutes) == 1

    async def main(client: Client) -> None:
        await follow(client.object(Feed), fetch)

    with Simulation(Feed, seed=1, heartbeat=1) as simulation:
        (node,) = simulation.start_cluster(1)
        for name in 'ann', 'bob':
            simulation.client(name, main=main)
        simulation.run(120)
        node.call(node.machine.polls.put(1)).result()  # like a second delivery of the first job
        simulation.run(660)
    assert minutes == [0, 1, 2, 11]


def test_feed_is_polled_again_within_ten_minutes_of_each_failure() -> None:
    minutes = []

    async def fetch() -> bool:
        minutes.append(round(simulation.now / 60))
        raise ConnectionError

    async def main(client: Client) -> None:
        await follow(client.object(Feed), fetch)

    with Simulation(Feed, seed=1, heartbeat=1, is_traced=False) as simulation:
        simulation.start_cluster(1)
        simulation.client('worker', main=main)
        simulation.run(21 * 60)
    assert minutes == [0, 10, 20]


def test_span_of_each_job_is_a_child_of_its_producers(monkeypatch: pytest.MonkeyPatch) -> None:
    exporter = InMemorySpanExporter()
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(traced_jobs, 'tracer', provider.get_tracer('test'))
    mails = Queue[traced_jobs.Mail]

    async def work(client: Client) -> None:
        await client.object(mails).work(traced_jobs.send_mail)

    with Simulation(mails, seed=1) as simulation:
        (node,) = simulation.start_cluster(1)
        for name in 'ann', 'bob':
            node.call(traced_jobs.put_mail(node.machine, name)).result()
        simulation.client('worker', main=work)
        simulation.run(2)
    spans = exporter.get_finished_spans()
    assert [span.name for span in spans] == ['put mail'] * 2 + ['send mail'] * 2
    for put, sent in zip(spans[:2], spans[2:], strict=True):
        assert sent.context.trace_id == put.context.trace_id
        assert sent.parent.span_id == put.context.span_id

"""Jobs survive deployments and rollbacks: a worker runs a job as it was meant, or leaves it."""

import asyncio
from dataclasses import field, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from math import inf
from typing import Any, Literal, NamedTuple, TypedDict
from uuid import UUID, uuid4

import pytest

from consensual import InvalidParameters
from consensual.collections import PostponeJob, Queue
from tests.unit.store.simulated import collect, on_store, run, simulate, working


def record(name='Mail', **defaults):
    """Return a dataclass with the field `to`, and further ones as `name=(type, default)`."""
    return make_dataclass(name, [('to', str), *((key, *it) for key, it in defaults.items())])


class Row(NamedTuple):
    to: str
    lang: str = 'en'


class OldRow(NamedTuple):
    to: str


Mail = record()
English = record(lang=(str, 'en'))
German = record(lang=(str, 'de'))
WithId = record(id=(UUID, field(default_factory=uuid4)))
WithKind = record(kind=(Literal['mail'], 'mail'))
Unlimited = record(limit=(float | None, inf))
Letter = record('Letter')
Sms = make_dataclass('Sms', [('number', int)])
Batch = make_dataclass('Batch', [('mails', list[English])])
OldBatch = make_dataclass('Batch', [('mails', list[Mail])])
WithData = record(data=(dict[str, int] | None, None))
Rich = record(
    price=(float, 0.0),
    total=(Decimal, Decimal(0)),
    due=(datetime | None, None),
    blob=(bytes, b''),
    pair=(tuple[int, str], (1, 'a')),
    row=(Row, Row('a')),
)
WithUnion = record(inner=(Mail | Sms | None, None))
WAITS = object()


@pytest.mark.parametrize(
    ('written_as', 'item', 'read_as', 'expected'),
    [
        pytest.param(English, English('a'), German, German('a', 'en'), id='changed default'),
        pytest.param(Mail, Mail('a'), English, English('a'), id='added field'),
        pytest.param(English, English('a'), Mail, Mail('a'), id='unknown field at its default'),
        pytest.param(Batch, Batch([English('a')]), OldBatch, OldBatch([Mail('a')]), id='nested'),
        pytest.param(English, English('a', 'fr'), Mail, WAITS, id='unknown field that is set'),
        pytest.param(WithId, WithId('a', UUID(int=1)), Mail, WAITS, id='default of a factory'),
        pytest.param(Unlimited, Unlimited('a'), Mail, Mail('a'), id='infinite default'),
        pytest.param(Unlimited, Unlimited('a', None), Mail, WAITS, id='None, written like it'),
        pytest.param(WithKind, WithKind('a'), Mail, WAITS, id='kind'),
        pytest.param(Row, Row('a'), OldRow, WAITS, id='named tuple'),
        pytest.param(Any, {'to': 'a', 'lang': 'en'}, Mail, WAITS, id='plain JSON'),
        pytest.param(English, English('a'), Any, {'to': 'a', 'lang': 'en'}, id='untyped worker'),
        pytest.param(Mail | Sms, Mail('a'), Sms | Mail, Mail('a'), id='reordered union'),
        pytest.param(Mail | Sms, Mail('a'), Mail, Mail('a'), id='union rolled back'),
        pytest.param(Mail, Mail('a'), Mail | Sms, Mail('a'), id='union added'),
        pytest.param(Mail | Sms, Sms(1), Mail, WAITS, id='unknown member'),
        pytest.param(Mail | Sms, Mail('a'), Letter | Sms, WAITS, id='replaced member'),
        pytest.param(Mail | Sms, Mail('a'), Letter, WAITS, id='other class for a member'),
        pytest.param(Mail, Mail('a'), Letter, Letter('a'), id='renamed outside a union'),
        pytest.param(int, 1, str, WAITS, id='wrong type'),
    ],
)
@on_store()
async def test_worker_runs_a_job_unchanged_or_leaves_it(
    client, written_as, item, read_as, expected
) -> None:
    producer = client.queue('mails', written_as)
    await producer.configure(max_attempts=1)
    await client.transact(producer.put_on_commit, item)
    items = await collect(client.queue('mails', read_as))
    if expected is not WAITS:
        assert items == [expected]
        return
    status = await producer.status(1)
    assert (items, status.state, status.attempts) == ([], 'delayed', 0)
    assert status.error.startswith('a worker cannot read this job: item')
    assert await collect(producer, 2) == [item]


@on_store()
async def test_argument_of_a_model_counts_as_set_even_if_it_equals_the_default(client) -> None:
    create_model = pytest.importorskip('pydantic').create_model
    old = create_model('Mail', to=(str, ...))
    new = create_model('Mail', to=(str, ...), lang=(str, 'en'))
    await client.queue('mails', new).put_many([new(to='a'), new(to='b', lang='en')])
    assert await collect(client.queue('mails', old)) == [old(to='a')]


@pytest.mark.parametrize(
    ('type_', 'item', 'words'),
    [
        (Any, {'a': [{'$defaults': []}]}, 'reserved'),
        (WithData, WithData('a', {'$defaults': 1}), 'reserved'),
        (TypedDict('Odd', {'$defaults': int}), {'$defaults': 1}, 'reserved'),
        (English, English('\ud800'), 'invalid item'),
        (Mail | Letter, Mail('a'), 'same required fields'),
        (Mail | make_dataclass('Mail', [('number', int)]), Mail('a'), 'different names'),
        (Mail, Sms(1), 'Mail'),
    ],
)
@on_store()
async def test_put_refuses_an_item_that_could_be_misread(client, type_, item, words) -> None:
    with pytest.raises(InvalidParameters, match=words):
        await client.queue('mails', type_).put(item)
    assert (await client.queue('mails').sizes()).ready == 0


@pytest.mark.parametrize('item', [{'a"$defaults': [1]}, ',"$defaults":["a"]'])
@on_store()
async def test_text_that_only_resembles_the_list_of_defaults_is_kept(client, item) -> None:
    await client.queue('mails').put(item)
    assert await collect(client.queue('mails')) == [item]


@on_store()
async def test_stored_job_lists_its_defaults_and_names_its_member(client) -> None:
    await client.queue('mails', English | Sms).put(English('a'))
    page = await client.query('@queue.list_jobs', {'queue': 'mails'})
    stored = {'$type': 'Mail', 'to': 'a', 'lang': 'en', '$defaults': ['lang']}
    assert page['jobs'][0]['item'] == stored


@pytest.mark.parametrize(
    ('type_', 'item'),
    [
        (Rich, Rich('a')),
        (Rich, Rich('a', -0.0, Decimal('0.0'), datetime(2030, 1, 1, tzinfo=UTC), b'1', (2, 'a'))),
        (Batch, Batch([English('a'), English('b', 'fr')])),
        (dict[int, English | None], {1: English('a'), 2: None}),
        (Unlimited, Unlimited('a', None)),
        (WithData, WithData('a', {'b': 1})),
        (WithUnion, WithUnion('a', Mail('b'))),
    ],
)
@on_store()
async def test_fast_path_stores_an_item_as_the_general_one_does(client, type_, item) -> None:
    queue = client.queue('mails', type_)
    await queue.put(item, delay=0)
    await queue.put(item=item)  # only a positional item takes the fast path
    page = await client.query('@queue.list_jobs', {'queue': 'mails'})
    fast, general = (repr(job['item']) for job in page['jobs'])
    assert fast == general
    assert await collect(queue) == [item, item]


@on_store()
async def test_unreadable_jobs_go_behind_a_fresh_one(client) -> None:
    await client.queue('mails').put_many([1] * 20)
    mails = client.queue('mails', str)
    await collect(mails, 0.9)
    await asyncio.sleep(0)
    fresh = await mails.put('fresh')
    await asyncio.sleep(3)  # all are ready again
    async with client.queue('mails').receive() as job:
        assert job.id == fresh


@pytest.mark.parametrize('is_named', [True, False])
def test_unreadable_job_is_a_problem_until_a_newer_worker_runs_it(is_named) -> None:
    def problems():
        return [(it.kind, 'lang' in it.text) for it in node.node.problems()]

    async def postpone(_):
        raise PostponeJob(600)

    async def main(client):
        old, new = (
            client.queue('mails', it) if is_named else client.object(Queue[it])
            for it in (Mail, English)
        )
        await new.put(English('a', 'fr'))
        await collect(old, 120)
        early = problems()
        await collect(old, 200)
        late = problems()
        async with client.lease() as lease:  # any worker takes the job before it tries to read it
            await new.claim(lease)
            taken = problems()
            await asyncio.sleep(20)
            running = problems()
        async with working(new, postpone):
            await asyncio.sleep(60)
        return early, late, taken, running, problems()

    with simulate(*() if is_named else (Queue[English],), heartbeat=5) as simulation:
        [node] = simulation.start_cluster(1)
        stuck = [('no_worker', True)]
        assert run(simulation, main) == ([], stuck, stuck, [], [])

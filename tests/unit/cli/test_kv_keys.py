"""`kv del --prefix`, `kv get --ttl`, and the exit status for invalid input."""

import io
import json

import pytest

from consensual.machines.parameters import KEY_LIMIT, TTL_LIMIT
from tests.support.http.served_cluster import cluster_served, consensual

pytestmark = pytest.mark.asyncio

KEYS = ['ö', 'ö/', 'ö/a', 'ö/\U0010ffff', 'ö0']


@pytest.mark.parametrize(
    ('answer', 'options', 'status', 'output', 'rest'),
    [
        ('yes', [], 0, '{"deleted": 3}\n', ['ö', 'ö0']),
        (None, ['--yes'], 0, '{"deleted": 3}\n', ['ö', 'ö0']),
        ('no', [], 1, '', KEYS),
        (None, [], 2, '', KEYS),
    ],
)
async def test_prefix_is_deleted_after_a_confirmation(
    answer, options, status, output, rest, capsys, monkeypatch
) -> None:
    keyboard = io.StringIO(answer)
    keyboard.isatty = lambda: answer is not None
    monkeypatch.setattr('sys.stdin', keyboard)
    async with cluster_served(1) as (node,):
        for key in KEYS:
            await node.execute('put', {'key': key, 'value': 1})
        words = 'kv', 'del', '--prefix', 'ö/', *options, '--node', node.url
        assert await consensual(*words) == status
        page = await node.query('range', {'prefix': ''})
    printed = capsys.readouterr()
    assert (printed.out, [item['key'] for item in page['items']]) == (output, rest)
    assert ('(currently 3)' in printed.err) == (not options)


@pytest.mark.parametrize('key', ['ö', 'leased'])
async def test_ttl_runs_down_in_an_idle_store(key, capsys) -> None:
    async with cluster_served(1) as (node,):
        lease = await node.execute('grant', {'ttl': 3600})
        put = {'op': 'put', 'key': 'leased', 'value': '1', 'lease': lease['id']}
        await node.execute('transaction', {'success': [put]})
        await node.execute('put', {'key': 'ö', 'value': 1, 'ttl': 3600})
        for _ in range(2):
            assert await consensual('kv', 'get', key, '--ttl', '--node', node.url) == 0
    first, second = map(json.loads, capsys.readouterr().out.split())
    assert 0 < second < first <= 3600


async def test_ttl_of_a_lasting_key_is_null_and_a_missing_key_has_none(capsys) -> None:
    async with cluster_served(1) as (node,):
        await node.execute('put', {'key': 'ab', 'value': 1})
        await node.execute('put', {'key': 'abc', 'value': 1, 'ttl': 3600})
        assert await consensual('kv', 'get', 'ab', '--ttl', '--node', node.url) == 0
        assert await consensual('kv', 'get', 'a', '--ttl', '--node', node.url) == 1
    assert capsys.readouterr().out == 'null\n'


async def test_longest_key_and_ttl_of_the_store_are_accepted() -> None:
    async with cluster_served(1) as (node,):
        words = 'kv', 'put', 'k' * KEY_LIMIT, 1, '--ttl', TTL_LIMIT
        assert await consensual(*words, '--node', node.url) == 0


@pytest.mark.parametrize(
    'words',
    [
        ['kv', 'put', 'a', 1, '--ttl', 0],
        ['kv', 'put', 'a', 1, '--ttl', TTL_LIMIT + 1],
        ['kv', 'put', '', 1],
        ['kv', 'put', '\udcff', 1],
        ['kv', 'get', 'ö' * (KEY_LIMIT // 2 + 1)],
        ['kv', 'del', '--prefix', '', '--yes'],
        ['kv', 'cas', 'a', 1, '--version', 0],
        ['call', 'get', '{"name": "a"}'],
    ],
    ids=lambda words: ascii(words)[:50],
)
async def test_invalid_input_exits_with_2(words, capsys) -> None:
    async with cluster_served(1) as (node,):
        assert await consensual(*words, '--node', node.url) == 2
    assert 'raised' not in capsys.readouterr().err

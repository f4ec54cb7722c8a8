"""The command line stores and prints exactly the value that was meant, or refuses it."""

import json

import pytest

from consensual.cli.urls import add_scheme
from tests.support.http.served_cluster import Output, cluster_served, consensual

pytestmark = pytest.mark.asyncio


async def exit_status_of(*arguments: object) -> object:
    try:
        return await consensual(*arguments)
    except SystemExit as refusal:  # from argparse
        return refusal.code


@pytest.mark.parametrize('words', ['--text key -', 'key 1e400', 'key [-1e400]'])
async def test_value_that_would_be_stored_wrongly_is_refused(words: str) -> None:
    async with cluster_served(1) as (node,):
        assert await exit_status_of('kv', 'put', '--node', node.url, *words.split()) == 2
        assert await node.query('get', {'key': 'key'}) is None


async def test_two_dashes_are_stored_as_text_or_refused(capsys: Output) -> None:
    """Which of the two depends on the version of Python."""
    async with cluster_served(1) as (node,):
        status = await exit_status_of('kv', 'put', '--node', node.url, '--text', '--', 'key', '--')
        capsys.readouterr()
        await consensual('kv', 'get', 'key', '--node', node.url)
    assert (status, capsys.readouterr().out) in [(0, '"--"\n'), (2, '')]


async def test_state_prints_text_as_it_was_stored(capsys: Output) -> None:
    async with cluster_served(1) as (node,):
        assert await consensual('kv', 'put', 'Zürich', 'café', '--text', '--node', node.url) == 0
        capsys.readouterr()
        assert await consensual('state', 'records', '--node', node.url) == 0
    ((key, record),) = json.loads(capsys.readouterr().out).items()
    assert (key, record.split()[-1]) == ('Zürich', '"café"')


async def test_node_on_this_machine_needs_no_scheme() -> None:
    async with cluster_served(1) as (node,):
        assert await consensual('status', '--node', node.url.authority) == 0


@pytest.mark.parametrize(
    ('text', 'has_tls', 'expected'),
    [
        ('[::1]:1', False, 'http://[::1]:1'),
        ('127.0.0.1:1', True, 'https://127.0.0.1:1'),
        ('node.invalid:1', True, 'https://node.invalid:1'),
        ('node.invalid:1', False, 'node.invalid:1'),
        ('http://127.0.0.1:1', True, 'http://127.0.0.1:1'),
    ],
)
async def test_guessed_scheme_is_unencrypted_only_on_this_machine(
    text: str, has_tls: bool, expected: str
) -> None:
    assert add_scheme(text, has_tls=has_tls) == expected

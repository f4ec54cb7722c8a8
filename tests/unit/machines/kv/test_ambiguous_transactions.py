"""A transaction is refused if it would garble text, or may compare the wrong kind of version."""

import json
from base64 import b64encode
from dataclasses import replace
from typing import Any

import pytest

from consensual._protocol_versions import ASCII_TRANSACTIONS
from consensual.machines import KeyValueStore, parse_record
from consensual.raft.errors import InvalidParameters, ProcessorFailed
from consensual.testing import Simulation
from tests.support.cluster import NodeCluster
from tests.support.etcd.requests import ask, served
from tests.support.objects.clusters import use_protocol


class Extended(KeyValueStore):
    """An application's store, whose wrappers have none of the options of the built-in commands."""

    def __init__(self) -> None:
        super().__init__()
        self.processors = {
            **self.processors,
            'transaction': self.wrap('transaction'),
            'base64_transaction': self.wrap('base64_transaction'),
            'timed': self.processors['transaction'],
            'later': lambda request, *, context: context.call_later(1, 'timed', request),
            'read_now': self.queries['read'],
        }

    def wrap(self, name: str) -> Any:
        inner = self.processors[name]
        return lambda request, *, context: inner(request, context=context)


def doing(*operations: dict[str, Any]) -> dict[str, Any]:
    return {'success': list(operations)}


def put(key: str, value: str = '1', **fields: Any) -> dict[str, Any]:
    return {'op': 'put', 'key': key, 'value': value, **fields}


def read(key: str, **fields: Any) -> dict[str, Any]:
    return {'op': 'range', 'key': key, **fields}


def base64_of(text: str) -> str:
    return b64encode(text.encode()).decode()


def start(simulation: Simulation) -> Any:
    """Return a node whose store has an ASCII record, a value with an accent, and such a key."""
    (node,) = simulation.start_cluster(1)
    for key, value in ('a', 1), ('b', 'José'), ('cé', 1):
        node.execute('put', {'key': key, 'value': value}).result()
    return node


def records_of(node: Any) -> dict[str, str]:
    return node.query('records', {}).result()['records']


WITHOUT_FIELD = {'compare': [{'key': 'aaaa', 'operand': 2}]}

AMBIGUOUS_READS = {
    'compared key': ({'compare': [{'key': 'cé'}]}, 'base64_transaction'),
    'operand': ({'compare': [{'key': 'b', 'field': 'value', 'operand': 'é'}]}, 'base64_trans'),
    'converted by hand': (doing(read('cÃ©', is_count=True)), 'base64_transaction'),
    'end': (doing(read('x', end='xé')), 'base64_transaction'),
    'name of a lock': (doing(read('@locks/é')), 'base64_transaction'),
    'wide name of a lock': (doing(read('@locks/東')), 'base64_transaction'),
    'nested': ({'failure': [{'op': 'transaction', **doing(read('東'))}]}, 'base64_transaction'),
    'no field': (WITHOUT_FIELD, 'mod_revision'),
    'nested without field': (doing({'op': 'transaction', **WITHOUT_FIELD}), 'mod_revision'),
}
AMBIGUOUS = AMBIGUOUS_READS | {
    'key': (doing(put('é')), 'base64_transaction'),
    'value': (doing(put('x'), put('y', '"東京"')), 'base64_transaction'),
    'deleted key': (doing({'op': 'delete', 'key': 'cé'}), 'base64_transaction'),
}


def test_ambiguous_transaction_is_refused_before_the_log_beside_older_nodes(monkeypatch):
    use_protocol(monkeypatch, ASCII_TRANSACTIONS - 1)
    with Simulation(KeyValueStore) as simulation:
        node = start(simulation)
        before = node.node.status.commit_index
        for request, remedy in AMBIGUOUS.values():
            with pytest.raises(InvalidParameters, match=remedy):
                node.execute('transaction', request).result()
        with pytest.raises(InvalidParameters, match='mod_revision'):
            node.execute('base64_transaction', WITHOUT_FIELD).result()
        assert node.node.status.commit_index == before


def test_caller_cannot_pass_for_the_etcd_api():
    with Simulation(KeyValueStore) as simulation, pytest.raises(InvalidParameters, match='`op`'):
        start(simulation).execute('transaction', {'op': 'transaction', **doing(read('b'))}).result()


def test_ambiguous_transaction_fails_behind_a_wrapper_and_in_a_timer():
    with Simulation(Extended) as simulation:
        node = start(simulation)
        before = records_of(node)
        for request, remedy in AMBIGUOUS.values():
            for action in 'transaction', 'later':
                with pytest.raises(ProcessorFailed, match=remedy):
                    node.execute(action, request).result()
        with pytest.raises(ProcessorFailed, match='mod_revision'):
            node.execute('base64_transaction', WITHOUT_FIELD).result()
        assert records_of(node) == before


class WithOwnDecoder(Extended):
    """A store whose decoder accepts only transactions that compare something."""

    def __init__(self) -> None:
        super().__init__()
        self.processors['timed'] = replace(self.processors['timed'], decode=self.decode)

    @staticmethod
    def decode(text: str) -> Any:
        request = json.loads(text)
        if 'compare' not in request:
            raise ValueError('a blind write')
        return request


def test_what_a_replaced_decoder_rejects_stays_out_of_the_log():
    with Simulation(WithOwnDecoder) as simulation:
        node = start(simulation)
        with pytest.raises(InvalidParameters, match='a blind write'):
            node.execute('timed', doing(put('x'))).result()
        with pytest.raises(ProcessorFailed, match='a blind write'):
            node.execute('later', doing(put('x'))).result()
        request = {'compare': [{'key': 'x'}], **doing(put('x'))}
        assert node.execute('timed', request).result()['succeeded']


def test_ambiguous_read_is_refused():
    with Simulation(KeyValueStore) as simulation:
        node = start(simulation)
        for request, remedy in AMBIGUOUS_READS.values():
            with pytest.raises(InvalidParameters, match=remedy):
                node.query('read', request).result()


GARBLING_READS = [
    read('b'),
    read('c', end='d', has_values=False),
    {'op': 'transaction', **doing(read('a', end='\0'))},
]


def test_read_does_not_return_garbled_text():
    with Simulation(KeyValueStore) as simulation:
        node = start(simulation)
        for operation in GARBLING_READS:
            with pytest.raises(InvalidParameters, match='would garble the key'):
                node.query('read', doing(operation)).result()


def test_transaction_that_would_return_garbled_text_writes_nothing():
    requests = [
        *(doing(put('z'), operation) for operation in GARBLING_READS),
        doing(put('b', has_previous=True)),
        doing({'op': 'delete', 'key': 'c', 'end': 'd', 'has_previous': True}),
        doing({'op': 'delete', 'key': 'a'}, read('a', end='c', limit=1)),
    ]
    with Simulation(KeyValueStore) as simulation:
        node = start(simulation)
        before = records_of(node)
        for request in requests:
            with pytest.raises(ProcessorFailed, match='would garble the key'):
                node.execute('transaction', request).result()
        assert records_of(node) == before


def test_unambiguous_transaction_succeeds():
    lock = '@locks/cafÃ©'  # as the clients of a lock send it
    exists = {'key': 'b', 'relation': '>', 'operand': 0}
    requests = [
        {'compare': [{'key': 'x'}, exists, {'key': 'b', 'field': 'version', 'operand': 1}]},
        doing(put('x', r'"Jos\u00e9"'), read('a', end='c', limit=1)),
        doing(read('a', end='a\xff'), read('a', end='a\uffff'), read('a', end='a\U0010ffff')),
        doing(put('a'), read('a', end='c', has_values=False), read('a', end='z', is_count=True)),
        doing(put(lock), read(lock)),
        doing(put(lock, has_previous=True)),
        doing(put('b'), {'op': 'delete', 'key': 'c', 'end': 'd'}),
    ]
    with Simulation(KeyValueStore) as simulation:
        node = start(simulation)
        for request in requests:
            assert node.execute('transaction', request).result()['succeeded']
        assert node.query('get', {'key': 'x'}).result()['value'] == 'José'
        assert lock in node.query('read', doing(read(lock))).result()['responses'][0]['records']


def test_base64_transaction_has_the_keys_and_values_of_put_and_get():
    request = {
        'compare': [{'key': base64_of('cé'), 'field': 'version', 'operand': 1}],
        **doing(put(base64_of('東'), base64_of('"京"')), read(base64_of('b'))),
    }
    with Simulation(KeyValueStore) as simulation:
        node = start(simulation)
        _, found = node.execute('base64_transaction', request).result()['responses']
        assert node.query('get', {'key': '東'}).result()['value'] == '京'
    assert parse_record(found['records']['b']).value.encode('latin-1').decode() == '"José"'


def test_log_of_an_earlier_protocol_version_replays_as_it_ran(monkeypatch):
    use_protocol(monkeypatch, ASCII_TRANSACTIONS - 1)
    with Simulation(Extended) as simulation:
        node = start(simulation)
        is_first = {'compare': [{'key': 'a', 'operand': 1}]}
        node.execute('transaction', is_first | doing(put('é', 'é'), read('b'))).result()
        node.execute('later', doing(put('è'))).result()
        assert node.execute('base64_transaction', WITHOUT_FIELD).result()['succeeded'] is False
        assert node.execute('read_now', doing(read('b'))).result()['succeeded']
        simulation.run(2)
        before = records_of(node)
        monkeypatch.undo()
        node.restart()
        simulation.run(2)
        node.call(node.node.operations.upgrade()).result()
        assert records_of(node) == before
        assert {'é', 'è'} <= before.keys()
        with pytest.raises(ProcessorFailed, match='would garble the key'):
            node.execute('read_now', doing(read('b'))).result()


@pytest.mark.asyncio
@pytest.mark.parametrize('machine', [KeyValueStore, Extended])
async def test_etcd_api_keeps_any_bytes(machine):
    data = b64encode(b'\xff\xe9').decode()
    write = {'request_put': {'key': data, 'value': data}}
    get = {'request_range': {'key': data}}
    async with NodeCluster('a', state_machine=machine()) as cluster, served(cluster['a']) as client:
        for version in 0, 1:
            compare = [{'key': data, 'target': 'VERSION', 'version': version}]
            _, done = await ask(client, 'kv/txn', {'compare': compare, 'success': [write, get]})
            assert done['responses'][1]['response_range']['kvs'][0]['value'] == data
        _, found = await ask(client, 'kv/range', {'key': data})
    assert (found['kvs'][0]['key'], found['kvs'][0]['version']) == (data, '2')


@pytest.mark.asyncio
async def test_etcd_api_does_not_skip_the_validation_of_an_application():
    seen: list[str] = []
    store = KeyValueStore()
    checked = replace(store.processors['transaction'], validate=seen.append)
    store.processors = {**store.processors, 'transaction': checked}
    async with NodeCluster('a', state_machine=store) as cluster, served(cluster['a']) as client:
        status, _ = await ask(client, 'kv/deleterange', {'key': base64_of('é')})
    assert (status, len(seen)) == (200, 1)

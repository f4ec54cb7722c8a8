"""Large reads are encoded in chunks, with the same content as other responses."""

from typing import Any

import pytest
from msgspec import json

from consensual.etcd import api
from consensual.etcd.grpc import messages
from consensual.etcd.large_responses import LargeResponse, encode_json, join_small
from consensual.machines.kv.results import LargeResult
from tests.support.etcd.served import served_store

ALL = {'key': 'AA==', 'range_end': 'AA=='}
STEPS = [
    {'request_range': each}
    for each in (ALL, {'key': 'eA=='}, ALL | {'keys_only': True}, ALL | {'limit': 1})
]
NESTED = {'success': [*STEPS, {'request_txn': {}}, {'request_txn': {'success': STEPS}}]}


@pytest.mark.asyncio
@pytest.mark.parametrize(('name', 'body'), [('Range', ALL), ('Txn', NESTED)])
async def test_chunks_have_the_same_response(
    monkeypatch: pytest.MonkeyPatch, name: str, body: dict[str, Any]
) -> None:
    method = messages.METHODS[path := f'/etcdserverpb.KV/{name}']
    async with served_store() as store, store.connect() as channel:
        calls = store.api.calls
        await calls['/lease/grant']({'ID': -7, 'TTL': 600})
        for key, size, lease in (
            ('YQ==', 1, 0),
            ('YQ==', 40_000, -7),
            ('Yg==', 0, 0),
            ('/w==', 9, 0),
        ):
            await calls['/kv/put']({'key': key, 'value': 'AP8g' * size, 'lease': lease})
        expected = await calls[f'/kv/{name.lower()}'](body)
        monkeypatch.setattr(api, 'MANY_KEYS', 0)
        large = await calls[f'/kv/{name.lower()}'](body)
        data = await channel.unary_unary(path)(messages.encode(method.request, body))
    assert (type(expected), type(large)) == (dict, LargeResponse)
    assert b''.join(join_small(encode_json(large))) == json.encode(expected)
    parse = messages.class_of(method.response).FromString
    assert parse(data) == parse(messages.encode(method.response, expected))


def test_large_result_is_encoded_in_pieces_as_a_whole_would_be() -> None:
    records = {f'ä"{number}': '1 1 1 0 ' + '\0\xff' * 20_000 for number in range(3)}
    steps = [{'records': records, 'more': False}, {'records': {}}, {'responses': []}]
    result = LargeResult(revision=1, responses=[*steps, {'responses': steps}])
    assert b''.join(result.encode()) == json.encode(result)

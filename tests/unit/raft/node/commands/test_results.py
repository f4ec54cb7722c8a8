"""A result that leaves the node as JSON arrives whole, or the call fails."""

from dataclasses import dataclass
from datetime import date
from math import inf, nan
from typing import Any

import pytest
from msgspec import Raw, json
from yarl import URL

from consensual.raft.commands.results import encode_result
from consensual.raft.errors import ConsensualError
from tests.support.cluster import NodeCluster
from tests.support.ledger import Ledger


@dataclass
class Order:
    day: date
    sizes: Any


DAY = date(2030, 1, 2)


@pytest.mark.parametrize(
    ('result', 'expected'),
    [
        (None, None),
        (0.1, 0.1),
        ([(2**70, 'a'), (2, None)], [[2**70, 'a'], [2, None]]),
        (Order(DAY, (1, 2)), {'day': '2030-01-02', 'sizes': [1, 2]}),
        ({'set': {1}, 'bytes': b'a'}, {'set': [1], 'bytes': 'YQ=='}),
        ((URL('memory://a'), Raw(b'{"a": 1}')), ['memory://a', {'a': 1}]),
    ],
)
def test_result_that_loses_nothing_gets_its_usual_form(result: Any, expected: Any) -> None:
    assert json.decode(encode_result(result)) == expected


@pytest.mark.parametrize(
    ('result', 'place'),
    [
        (nan, 'result is nan'),
        ({'price': inf}, "result['price'] is inf"),
        ([(1, -inf)], 'result[0][1] is -inf'),
        ({7: 3}, 'result has the key 7'),
        ({1: 'a', '1': 'b'}, 'result has the key 1'),
        ([(2**70, {7: 3})], 'result[0][1] has the key 7'),
        (Order(DAY, {7: 3}), "result['sizes'] has the key 7"),
        (object(), 'cannot encode a object'),
    ],
)
def test_result_that_json_would_change_is_refused_with_its_place(result: Any, place: str) -> None:
    with pytest.raises(ConsensualError, match='the call succeeded') as caught:
        encode_result(result)
    assert place in str(caught.value)


@pytest.mark.asyncio
@pytest.mark.looptime
async def test_watch_fails_if_json_would_change_its_result() -> None:
    ledger = Ledger()
    ledger.queries['stock'] = lambda _: {7: 3}
    async with NodeCluster('a', state_machine=ledger) as cluster:
        assert await cluster['a'].query('stock') == {7: 3}
        with pytest.raises(ConsensualError, match='has the key 7'):
            await anext(cluster['a'].watch_query('stock'))

"""From protocol version 5 on, an IPv4-mapped address has one spelling on all versions of Python."""

from ipaddress import IPv6Address, IPv6Interface, IPv6Network
from typing import Any

import pytest

from consensual.raft import RELEASE
from consensual.raft.large_state.chunks import SIZE
from tests.support.objects.holders import Replica, check_all_ways

pytestmark = pytest.mark.parametrize(
    ('cls', 'text'),
    [
        (IPv6Address, '::ffff:127.0.0.1'),
        (IPv6Address, '::ffff:127.0.0.1%lo'),
        (IPv6Address, '::7f00:1'),
        (IPv6Network, '::ffff:0.0.0.0/96'),
        (IPv6Interface, '::ffff:127.0.0.1%lo/104'),
    ],
)


@pytest.mark.parametrize('count', [1, SIZE + 1])
@pytest.mark.parametrize('protocol', [3, 4, 5, RELEASE])
def test_snapshot_has_the_spelling_of_the_active_version(
    cls: Any, text: str, protocol: int, count: int
) -> None:
    replica = Replica(cls, protocol=protocol)
    replica.state.values = [cls(text)] * count
    spelling = text if protocol >= 5 else str(cls(text))
    assert replica.machine.snapshot()['parts']['']['values'] == [spelling] * count


@pytest.mark.parametrize('flag', ['', '"$exact":true,'])
@pytest.mark.parametrize('protocol', [4, 5, RELEASE])
def test_result_has_the_spelling_of_the_active_version(
    cls: Any, text: str, protocol: int, flag: str
) -> None:
    add: Any = Replica(cls, protocol=protocol).machine.processors['add']
    result = add(add.decode(f'{{{flag}"value":"{text}"}}'))
    assert result == (text if protocol >= 5 else str(cls(text)))


def test_address_stays_as_it_is(cls: Any, text: str) -> None:
    check_all_ways(cls, cls(text))

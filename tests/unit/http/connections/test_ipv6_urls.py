"""Wherever a URL is passed, an IPv6 address without brackets is refused with that cause."""

from collections.abc import Callable

import pytest

from consensual import Client, Cluster
from consensual.cli.urls import node_url
from consensual.http import Sender
from consensual.raft.guards.urls import address_of

READERS: dict[str, Callable[[str], object]] = {
    'node': address_of,
    'cluster': lambda url: Cluster(url, peers=[url], data=None),
    'sender': Sender,
    'client': lambda url: Client([url]),
    'command line': node_url,
}


@pytest.mark.parametrize('reader', READERS)
@pytest.mark.parametrize('rest', ['', ':8000', ':8000/raft'])
def test_address_without_brackets_is_refused_with_an_example(reader: str, rest: str) -> None:
    with pytest.raises(ValueError, match=r'IPv6 address needs brackets, as in http://\[::1\]:8000'):
        READERS[reader](f'http://::ffff:127.0.0.1{rest}')


@pytest.mark.parametrize('reader', READERS)
@pytest.mark.parametrize('url', ['http://127.0.0.1:1:2', 'http://[::ffff:127.0.0.1]:port'])
def test_invalid_port_is_not_blamed_on_brackets(reader: str, url: str) -> None:
    with pytest.raises(ValueError, match=r'(?i)port') as error:
        READERS[reader](url)
    assert 'brackets' not in str(error.value)

"""`free_url` gives a server under test a port that it can open."""

import errno
import socket
from unittest.mock import Mock

import pytest

from consensual.testing.free_ports import free_url

IN_USE = OSError(errno.EADDRINUSE, 'Address already in use')


def test_port_in_use_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    create_server = Mock(side_effect=[IN_USE, Mock()])
    monkeypatch.setattr(socket, 'create_server', create_server)
    url = free_url()
    used, free = (call.args[0] for call in create_server.call_args_list)
    assert (url.host, url.port) == free != used


def test_search_ends_if_all_ports_are_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: object) -> None:
        raise OSError(*IN_USE.args)

    monkeypatch.setattr(socket, 'create_server', refuse)
    with pytest.raises(OSError, match=r'all ports .* are in use'):
        free_url()

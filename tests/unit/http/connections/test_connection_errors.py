"""A node and a client that cannot connect say why, and what to do."""

import errno
import logging
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from socket import EAI_NONAME, gaierror
from typing import Any

import pytest
import trustme
from yarl import URL

from consensual._net.errors import describe, explain
from consensual.http import Client
from consensual.raft import ReceiverUnavailable
from consensual.testing.free_ports import free_url
from tests.support.http.client_clusters import error_of_calls
from tests.support.http.raw_connections import RawConnection, fake_server
from tests.support.waiting import until
from tests.unit.http.peers import listening, reply_of, sending_to

pytestmark = pytest.mark.asyncio

OURS, OTHER = trustme.CA(), trustme.CA()
"""The authority that nodes and clients trust in these tests, and another one."""


def server_context(
    name: str = '127.0.0.1', *, authority: trustme.CA = OURS, is_mutual: bool = False, **dates: Any
) -> ssl.SSLContext:
    """Return the settings of a node with a certificate for that name.

    is_mutual: clients need a certificate of `OURS`.
    """
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert(name, **dates).configure_cert(context)
    if is_mutual:
        OURS.configure_trust(context)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def client_context(authority: trustme.CA = OTHER, **dates: Any) -> ssl.SSLContext:
    """Return the settings of a client with a certificate of that authority."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    OURS.configure_trust(context)
    authority.issue_cert('127.0.0.1', **dates).configure_cert(context)
    return context


@asynccontextmanager
async def serving(context: ssl.SSLContext | None, scheme: str = 'https') -> AsyncIterator[URL]:
    """Serve a node with these TLS settings; yield its URL with that scheme."""
    async with listening(**{'ssl': context} if context else {}) as node:
        yield node.url.with_scheme(scheme)


@asynccontextmanager
async def closed_port() -> AsyncIterator[URL]:
    """Yield the URL of an unused port. On macOS, a socket that is only bound does not refuse."""
    yield free_url()


def another_program(answer: bytes) -> Any:
    async def serve(connection: RawConnection) -> None:
        await connection.receive_http()
        connection.writer.write(answer)

    return fake_server(serve)


THEN, LATER = datetime(2020, 1, 1, tzinfo=UTC), datetime(2090, 1, 1, tzinfo=UTC)
SITUATIONS: Any = [
    (
        lambda: serving(server_context(authority=OTHER)),
        'is not trusted .*--tls-ca.* Otherwise replace',
    ),
    (lambda: serving(server_context('node.example')), 'for another name than 127.0.0.1'),
    (lambda: serving(server_context(not_before=THEN, not_after=THEN)), 'has expired: renew it'),
    (lambda: serving(server_context(not_before=LATER, not_after=LATER)), 'check the clocks'),
    (lambda: serving(server_context(is_mutual=True)), r'mutual TLS\), .* needs one .*--tls-cert'),
    (lambda: serving(None), 'does not use TLS .* begins with http://'),
    (lambda: serving(server_context(), 'http'), 'without a response: .* begins with https://'),
    (closed_port, 'connection refused: check that the node runs'),
    (lambda: another_program(b'SSH-2.0\r\n\r\n'), 'another process responds there, not a node'),
    (lambda: another_program(b'HTTP/1.1 404 Not Found\r\n\r\n'), '404.*is not from a node'),
    (lambda: another_program(b'HTTP/1.1 403 Forbidden\r\n\r\n'), 'proxy.*Upgrade: consensual/1'),
]


@pytest.mark.parametrize(('situation', 'reason'), SITUATIONS, ids=[it[1] for it in SITUATIONS])
async def test_log_and_errors_name_the_reason(
    situation: Any, reason: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node logs it once, however often it tries. A client has it in the error of its call."""
    if situation is closed_port:
        monkeypatch.setattr('consensual.http.peer.sender.QUIET_START', 0)
    async with situation() as url:
        context = client_context() if url.scheme == 'https' else None
        async with sending_to(url, ssl=context) as send:
            for _ in range(3):
                with pytest.raises(ReceiverUnavailable, match=reason):
                    await send({})
        assert sum('cannot connect to' in text for text in caplog.messages) == 1
        async with Client([url], ssl=context) as client:
            await error_of_calls(client, reason)


@pytest.mark.parametrize(
    ('options', 'reason'),
    [
        ({}, 'is not trusted'),
        ({'authority': OURS, 'not_before': THEN, 'not_after': THEN}, 'has expired'),
    ],
)
async def test_node_refuses_a_certificate_and_logs_why(
    options: dict[str, Any], reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    """With mutual TLS, the other end does not get the reason."""
    async with listening(ssl=server_context(is_mutual=True)) as node:
        with pytest.raises(ReceiverUnavailable):
            await reply_of(node.url, ssl=client_context(**options))
        await until(lambda: f'connection of 127.0.0.1: its certificate {reason}' in caplog.text)
        assert node.arrived == []


async def test_text_of_another_program_cannot_forge_a_line_of_the_log(
    caplog: pytest.LogCaptureFixture,
) -> None:
    body = rb'{"error": "a\nb\u001b[31m"}'
    answer = b'HTTP/1.1 400 Bad Request\r\nContent-Length: %d\r\n\r\n%s' % (len(body), body)
    async with another_program(answer) as url:
        with pytest.raises(ReceiverUnavailable, match=r'400: a b \[31m'):
            await reply_of(url)
    assert all(record.getMessage().isprintable() for record in caplog.records)
    assert caplog.records[0].levelno == logging.WARNING


async def test_new_sender_logs_no_refused_connection(caplog: pytest.LogCaptureFixture) -> None:
    async with closed_port() as url:
        with pytest.raises(ReceiverUnavailable, match='connection refused'):
            await reply_of(url)
    assert caplog.messages == []


async def test_host_that_cannot_be_resolved_is_named() -> None:
    error = gaierror(EAI_NONAME, 'Name or service not known')
    text = explain(error, URL('http://user:secret@127.0.0.1:80'))
    assert text.startswith(
        "the host name '127.0.0.1' cannot be resolved (Name or service not known)"
    )


@pytest.mark.parametrize(
    ('number', 'advice'),
    [
        (errno.EHOSTUNREACH, ': check that its host runs'),
        (errno.ENETUNREACH, ': check its address'),
        (errno.ENOBUFS, ''),
    ],
)
async def test_text_of_the_system_replaces_that_of_asyncio(number: int, advice: str) -> None:
    error = OSError(number, "Connect call failed ('127.0.0.1', 80)")
    assert explain(error, URL('http://127.0.0.1:80')).startswith(describe(error) + advice)

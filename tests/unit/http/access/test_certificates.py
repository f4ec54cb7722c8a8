"""A node loads its certificate and its CA again when their files change, and reports expiry."""

import asyncio
import shutil
import ssl
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, chdir
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import trustme
from aiohttp import ClientSession
from cryptography.hazmat.primitives import serialization

from consensual import TLS, BlockingClient, Client
from consensual.http import InsecureAddress, Receiver, Sender
from consensual.raft import Gauge, Node, Problem
from consensual.raft.errors import InvalidParameters
from consensual.testing.free_ports import free_url
from consensual.tls import Reloading
from tests.unit.http.peers import listening, reply_of

pytestmark = [pytest.mark.asyncio, pytest.mark.more]


def issue(folder: Path, authority: trustme.CA, host: str = '127.0.0.1', **dates: Any) -> TLS:
    """Write the files of a node, and return them."""
    folder.mkdir(exist_ok=True)
    issued = authority.issue_cert(host, **dates)
    issued.cert_chain_pems[0].write_to_path(folder / 'node.pem')
    issued.private_key_pem.write_to_path(folder / 'node.key')
    authority.cert_pem.write_to_path(folder / 'ca.pem')
    return TLS(folder / 'node.pem', folder / 'node.key', folder / 'ca.pem')


@asynccontextmanager
async def node_with(tls: TLS) -> AsyncIterator[Node]:
    url = free_url().with_scheme('https')
    node = Node.from_url(url, sender=Sender(url, ssl=tls))
    async with Receiver(node, ssl=tls), node:
        yield node


async def connect(node: Node, context: ssl.SSLContext) -> None:
    _, writer = await asyncio.open_connection(node.url.host, node.url.port, ssl=context)
    writer.transport.abort()


async def test_nodes_connect_with_a_new_authority_without_a_restart(tmp_path: Path) -> None:
    """Both directions need the new certificates and the new CA, because TLS is mutual."""
    async with (
        node_with(issue(tmp_path / 'a', trustme.CA())) as a,
        node_with(issue(tmp_path / 'b', trustme.CA())) as b,
    ):
        new = trustme.CA()
        for name in 'ab':
            issue(tmp_path / name, new)
        await a.operations.solo()
        await a.operations.attach_nodes([b.url])
        await b.ensure_linearizable()


async def test_node_returns_to_its_first_authority_when_the_files_are_restored(
    tmp_path: Path,
) -> None:
    tls = issue(tmp_path, trustme.CA())
    paths = map(Path, (tls.certificate, tls.key, tls.authority))
    first = {path: path.read_bytes() for path in paths}
    async with node_with(tls) as node:
        await connect(node, issue(tmp_path, trustme.CA()).client_context())
        for path, content in first.items():
            path.write_bytes(content)
        await connect(node, tls.client_context())


async def test_endpoint_that_is_not_a_node_can_use_certificate_files(tmp_path: Path) -> None:
    tls = issue(tmp_path, trustme.CA())
    async with listening(ssl=tls) as endpoint:
        assert await reply_of(endpoint.url, own_url=free_url('https'), ssl=tls) == {'a': 1}


@pytest.mark.parametrize(('is_mutual', 'status'), [(False, 403), (True, 200)])
async def test_only_mutual_tls_replaces_the_check_of_the_host(
    is_mutual: bool, status: int, tmp_path: Path
) -> None:
    tls = replace(issue(tmp_path, trustme.CA()), mutual=is_mutual)
    async with (
        node_with(tls) as node,
        ClientSession(node.url) as session,
        session.get('/status', headers={'Host': ':80'}, ssl=tls.client_context()) as response,
    ):
        assert response.status == status


async def test_encrypted_key_is_refused_like_other_unusable_files(tmp_path: Path) -> None:
    """A running node keeps its previous certificate only after this kind of error."""
    tls = issue(tmp_path, trustme.CA())
    path = tmp_path / 'node.key'
    key = serialization.load_pem_private_key(path.read_bytes(), None)
    encryption = serialization.BestAvailableEncryption(b'sesame')
    path.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
    )
    with pytest.raises(InvalidParameters, match='key is encrypted'):
        tls.server_context()


async def test_clients_load_a_renewed_certificate(tmp_path: Path) -> None:
    def ask_blocking() -> str:
        with blocking:
            return blocking.status().role

    authority = trustme.CA()
    expired = issue(tmp_path / 'client', authority, not_after=datetime.now(UTC) - timedelta(days=1))
    async with node_with(issue(tmp_path / 'node', authority)) as node:
        await node.operations.solo()
        blocking = BlockingClient([node.url], ssl=expired, timeout=30)
        client = Client([node.url], ssl=expired, timeout=30)
        issue(tmp_path / 'client', authority)
        async with client:
            assert (await client.status()).role == 'leader'
        assert await asyncio.to_thread(ask_blocking) == 'leader'


@pytest.mark.parametrize('package', ['truststore', 'pip._vendor.truststore'])
async def test_truststore_gets_one_warning_if_it_widens_mutual_tls(
    package: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The second package is the one that pip-system-certs injects."""
    truststore = pytest.importorskip(package)
    tls = issue(tmp_path, trustme.CA())
    tls.server_context()
    truststore.inject_into_ssl()
    try:
        TLS(tls.certificate, tls.key, tls.authority, mutual=False).server_context()
        assert caplog.messages == []
        tls.server_context()
        tls.server_context()
    finally:
        truststore.extract_from_ssl()
    assert ['truststore' in message for message in caplog.messages] == [True]


async def test_mutual_tls_of_truststore_does_not_replace_the_tokens(tmp_path: Path) -> None:
    """Nothing listens: a receiver checks its address when it is created."""
    truststore = pytest.importorskip('truststore')
    tls = issue(tmp_path, trustme.CA())
    url = free_url().with_scheme('https')
    node = Node.from_url(url, sender=Sender(url, ssl=tls))
    Receiver(node, host='', ssl=tls)
    truststore.inject_into_ssl()
    try:
        Receiver(node, host='', ssl=tls, peer_token='pike', client_token='perch')  # noqa: S106
        with pytest.raises(InsecureAddress, match='truststore'):
            Receiver(node, host='', ssl=tls)
    finally:
        truststore.extract_from_ssl()


@pytest.mark.parametrize(('issuer', 'days'), [('old', 10), ('new', 20)])
async def test_expiry_of_the_issuer_counts_beside_an_authority_with_the_same_name(
    issuer: str, days: int, tmp_path: Path
) -> None:
    def create(name: str, options: str) -> bytes:
        line = 'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        line += f' -keyout {name}.key -out {name}.pem {options}'
        subprocess.run(line.split(), cwd=tmp_path, check=True, capture_output=True)
        return (tmp_path / f'{name}.pem').read_bytes()

    if shutil.which('openssl') is None:
        pytest.skip('not installed: openssl')
    both = create('old', '-subj /CN=ca -days 10') + create('new', '-subj /CN=ca -days 20')
    (tmp_path / 'ca.pem').write_bytes(both)
    create('node', f'-subj /CN=node -days 800 -CA {issuer}.pem -CAkey {issuer}.key')
    tls = TLS(tmp_path / 'node.pem', tmp_path / 'node.key', tmp_path / 'ca.pem')

    (gauge,) = Reloading(tls, tls.server_context).check('a', is_for_peers=False)

    assert round((gauge.value - datetime.now(UTC).timestamp()) / 86_400) == days


async def test_former_certificate_is_used_until_the_files_fit_together(tmp_path: Path) -> None:
    tls = issue(tmp_path, trustme.CA())
    former = tls.client_context()
    async with node_with(tls) as node:
        await node.operations.solo()
        trustme.CA().issue_cert('127.0.0.1').private_key_pem.write_to_path(str(tls.key))
        await connect(node, former)
        assert [problem.kind for problem in node.problems()] == ['certificate']
        await connect(node, issue(tmp_path, trustme.CA()).client_context())
        assert node.problems() == []


@pytest.mark.parametrize(('days_left', 'text'), [(31, ''), (10, 'expires at'), (-1, 'has expired')])
async def test_certificate_is_a_problem_only_after_its_renewal_was_due(
    days_left: int, text: str, tmp_path: Path
) -> None:
    end = datetime.now(UTC).replace(microsecond=0) + timedelta(days=days_left)
    tls = issue(tmp_path, trustme.CA(), not_before=end - timedelta(days=90), not_after=end)
    async with node_with(tls) as node:
        await node.operations.solo()
        assert Gauge('certificate_expiry_seconds', end.timestamp()) in node.inspect()
        assert [text in problem.text for problem in node.problems()] == [True] * bool(text)


@pytest.mark.parametrize('is_early', [False, True])
async def test_certificate_that_other_nodes_would_reject_is_a_problem(
    is_early: bool, tmp_path: Path
) -> None:
    authority = trustme.CA()
    start = datetime.now(UTC) + timedelta(days=1 if is_early else -1)
    tls = issue(tmp_path, authority, not_before=start)
    (authority if is_early else trustme.CA()).cert_pem.write_to_path(str(tls.authority))
    async with node_with(tls) as node:
        await node.operations.solo()
        reason = 'not yet valid' if is_early else 'issuer'
        assert [reason in problem.text for problem in node.problems()] == [True]


async def test_advice_for_a_certificate_from_the_future_mentions_the_clock(tmp_path: Path) -> None:
    """A valid certificate looks like that to a host whose clock is not set."""
    tls = issue(tmp_path, trustme.CA(), not_before=datetime.now(UTC) + timedelta(days=1))
    async with node_with(tls) as node:
        await node.operations.solo()
        assert ['clock' in problem.advice for problem in node.problems()] == [True]


async def test_certificate_for_another_host_is_a_problem_while_it_is_used(tmp_path: Path) -> None:
    authority = trustme.CA()
    async with node_with(issue(tmp_path, authority)) as node:
        await node.operations.solo()
        assert node.problems() == []
        issue(tmp_path, authority, 'localhost')
        assert ["not valid for '127.0.0.1'" in each.text for each in node.problems()] == [True]
        issue(tmp_path, authority)
        assert node.problems() == []


async def test_authority_that_expires_first_counts(tmp_path: Path) -> None:
    """Trustme makes a CA that is valid until the year 3000."""
    tls = issue(tmp_path, trustme.CA(), not_after=datetime(4000, 1, 1, tzinfo=UTC))
    async with node_with(tls) as node:
        end = datetime(3000, 1, 1, tzinfo=UTC).timestamp()
        assert Gauge('certificate_expiry_seconds', end) in node.inspect()


def issue_with_openssl(name: str, subject: str, issuer: str, *extensions: str) -> None:
    """Write NAME.pem and NAME.key. Unlike trustme, openssl also makes faulty certificates."""
    line = 'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 300'
    line += f' -subj /CN={subject} -keyout {name}.key -out {name}.pem'
    if issuer:
        line += f' -CA {issuer}.pem -CAkey {issuer}.key'
    line += ''.join(f' -addext {extension}' for extension in extensions)
    subprocess.run(line.split(), check=True, capture_output=True)


def can_openssl_issue() -> bool:
    """Return whether `openssl req` has `-CA`. OpenSSL 1.1 and the LibreSSL of macOS lack it."""
    if (program := shutil.which('openssl')) is None:
        return False
    done = subprocess.run([program, 'req', '-help'], capture_output=True, check=False)
    return b'-CAkey' in done.stdout + done.stderr


@pytest.mark.skipif(not can_openssl_issue(), reason='needs OpenSSL 3')
@pytest.mark.parametrize(
    ('issuer', 'trusted', 'usage', 'is_mutual', 'works'),
    [
        ('root', 'root.pem', 'serverAuth,clientAuth', True, True),
        ('namesake', 'root.pem', 'serverAuth,clientAuth', True, False),
        ('root', 'root.pem', 'serverAuth', True, False),
        ('root', 'root.pem', 'serverAuth', False, True),
        ('root', None, 'serverAuth', True, True),
        ('root', None, 'clientAuth', True, False),
        ('intermediate', 'intermediate.pem', 'serverAuth,clientAuth', True, True),
        ('no-key-usage', 'no-key-usage.pem', 'serverAuth,clientAuth', True, True),
    ],
)
async def test_only_certificates_that_fail_a_handshake_are_a_problem(
    issuer, trusted, usage, is_mutual, works, tmp_path
) -> None:
    with chdir(tmp_path):
        signs = 'keyUsage=critical,keyCertSign'
        issue_with_openssl('root', 'nodes', '', signs)
        issue_with_openssl('namesake', 'nodes', '', signs)
        issue_with_openssl('intermediate', 'intermediate', 'root', signs)
        issue_with_openssl('no-key-usage', 'plain', '')
        leaf = 'basicConstraints=critical,CA:FALSE', 'subjectAltName=IP:127.0.0.1'
        issue_with_openssl('node', 'node', issuer, *leaf, f'extendedKeyUsage={usage}')
        tls = TLS('node.pem', 'node.key', trusted, mutual=is_mutual)
        reports = Reloading(tls, tls.server_context).check('node', '127.0.0.1')
        assert sum(isinstance(each, Problem) for each in reports) == (not works)

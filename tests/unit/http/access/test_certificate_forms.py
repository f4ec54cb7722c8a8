"""A TLS file in a wrong form is refused with its form and cure. A skipped part gets a warning."""

import os
import re
import shutil
import subprocess
from base64 import b64decode, b64encode
from codecs import BOM_UTF8
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest
import trustme

from consensual import TLS
from consensual.raft.errors import InvalidParameters
from consensual.tls import Reloading

Log = pytest.LogCaptureFixture

AUTHORITY = trustme.CA()
IDENTITY = AUTHORITY.issue_cert('127.0.0.1')
FILES = {
    'cert': IDENTITY.cert_chain_pems[0].bytes(),
    'key': IDENTITY.private_key_pem.bytes(),
    'ca': AUTHORITY.cert_pem.bytes(),
}
FIRST, SECOND = FILES['ca'], trustme.CA().cert_pem.bytes()


def body_of(pem: bytes) -> bytes:
    return b''.join(pem.splitlines(keepends=True)[1:-1])


def prefix_lines(pem: bytes, prefix: bytes) -> bytes:
    return b''.join(prefix + line for line in pem.splitlines(keepends=True))


FORMS: dict[str, Callable[[bytes], bytes]] = {
    'text in UTF-16': lambda pem: pem.decode().encode('utf-16'),
    'binary DER data': lambda pem: b64decode(body_of(pem)),
    'PEM in base64': b64encode,
    'a literal \\n': lambda pem: pem.replace(b'\n', b'\\n'),
    'an indented PEM block': lambda pem: prefix_lines(pem, b'  '),
    'a byte order mark': lambda pem: b'\n' + BOM_UTF8 + pem,
    'PEM with missing line breaks': lambda pem: pem.replace(b'\n', b' '),
    'a PEM block that is cut off': lambda pem: pem[:-60],
    'base64 without BEGIN': body_of,
}
"""How people save a file, by the words with which a message names that form."""


@pytest.fixture
def tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> TLS:
    """Write correct files, and enter their directory."""
    monkeypatch.chdir(tmp_path)
    for name, content in FILES.items():
        Path(name).write_bytes(content)
    return TLS(tmp_path / 'cert', tmp_path / 'key', tmp_path / 'ca')


def count_authorities(tls: TLS) -> int:
    return tls.server_context().cert_store_stats()['x509']


def refusal_of(tls: TLS) -> str:
    with pytest.raises(InvalidParameters) as error:
        tls.server_context()
    assert not any(line[:16] in str(error.value) for line in body_of(FILES['key']).decode().split())
    return str(error.value)


@pytest.mark.parametrize('form', FORMS)
@pytest.mark.parametrize('name', FILES)
def test_refusal_names_the_file_and_its_form(tls: TLS, name: str, form: str) -> None:
    Path(name).write_bytes(FORMS[form](FILES[name]))
    assert f'{os.sep}{name} contains {form}' in refusal_of(tls)


@pytest.mark.parametrize(
    ('name', 'content', 'cause'),
    [
        ('key', b'\n', 'key is empty'),
        ('ca', b'Not Found', 'ca has no BEGIN line'),
        ('key', FILES['cert'], 'key contains only CERTIFICATE: pass the file that has a PRIVATE'),
        ('cert', FILES['key'], 'PRIVATE KEY: pass the file that has a CERTIFICATE'),
        ('ca', FIRST.rstrip() + SECOND, 'ca contains PEM with missing line breaks'),
        ('ca', FIRST + SECOND[:-60], 'only that part, which is a PEM block that is cut off'),
        ('ca', FIRST.replace(FIRST.splitlines(True)[2], b''), 'the PEM data is damaged'),
    ],
    ids=['empty', 'text', 'no key', 'no certificate', 'joined', 'second cut off', 'missing line'],
)
def test_refusal_names_other_causes(tls: TLS, name: str, content: bytes, cause: str) -> None:
    Path(name).write_bytes(content)
    assert cause in refusal_of(tls)


def test_skipped_part_is_not_blamed_for_a_key_of_another_certificate(tls: TLS) -> None:
    Path('cert').write_bytes(FILES['cert'] + b64encode(FIRST))
    AUTHORITY.private_key_pem.write_to_path('key')
    assert refusal_of(tls).endswith('the private key that belongs to the certificate')


@pytest.mark.parametrize('form', [form for form in FORMS if 'cut off' not in form])
@pytest.mark.parametrize('name', ['ca', 'cert'])
def test_skipped_part_gets_one_warning_and_no_trust(
    tls: TLS, name: str, form: str, caplog: Log
) -> None:
    Path(name).write_bytes(FILES[name] + FORMS[form](SECOND))
    assert count_authorities(tls) == 1
    tls.client_context()
    (warning,) = caplog.messages
    assert f"{name}' has a part that OpenSSL cannot use" in warning
    assert f'which is {form}' in warning


def test_running_node_warns_of_each_failed_attempt_to_append_a_ca(tls: TLS, caplog: Log) -> None:
    context = Reloading(tls, tls.server_context)
    counts = []
    for appended in prefix_lines(SECOND, b'  '), prefix_lines(SECOND, b'\t'), SECOND:
        Path('ca').write_bytes(FIRST + appended)
        counts.append((context.current().cert_store_stats()['x509'], len(caplog.messages)))
    assert counts == [(1, 1), (1, 2), (2, 2)]


CORRECT = {
    'files from Windows': (b''.join(BOM_UTF8 + it for it in (FIRST, SECOND)), 2),
    'CRLF': ((BOM_UTF8 + FIRST + BOM_UTF8 + SECOND).replace(b'\n', b'\r\n'), 2),
    'commented out': (FIRST + prefix_lines(SECOND, b'# '), 1),
    'first line commented out': (FIRST + b'#' + SECOND, 1),
    'banner': (b'===== BEGIN ROOT CERTIFICATE =====\n----- OUR ROOT -----\n' + FIRST, 1),
    'long name': (b'Municipal_ECC_Root_Certificate_Authority_2017.crt\n' + FIRST, 1),
    'attributes': (b'Bag Attributes\n    name: M\xfcller\n' + FIRST, 1),
    'with a key': (FILES['key'] + FIRST, 1),
    'trailing spaces': (FIRST.replace(b'\n', b' \n').rstrip(), 1),
    'final Ctrl-Z': (FIRST.rstrip() + b'\x1a', 1),
    'mark after a trailing space': (FIRST.replace(b'\n', b' \n') + BOM_UTF8 + SECOND, 2),
    'DH parameters': (FIRST + SECOND.replace(b'CERTIFICATE', b'X9.42 DH PARAMETERS'), 1),
    'instructions': (b'Paste all lines from -----BEGIN CERTIFICATE----- onwards:\n' + FIRST, 1),
    'long comment': (FIRST + b'#' + b'-BEGIN' * 200_000, 1),  # backtracking would take minutes
}


@pytest.mark.parametrize('kind', CORRECT)
def test_file_that_loads_fully_gets_no_warning(tls: TLS, kind: str, caplog: Log) -> None:
    content, count = CORRECT[kind]
    Path('ca').write_bytes(content)
    assert (count_authorities(tls), caplog.messages) == (count, [])


@dataclass
class MountedSecret:
    """A path that is not hashable, and whose `repr` shows more than the path."""

    path: str
    owner: str = 'swordfish'

    def __fspath__(self) -> str:
        return self.path


@pytest.mark.usefixtures('tls')
def test_any_path_object_is_named_by_its_path_in_a_refusal() -> None:
    refusal = refusal_of(TLS(MountedSecret('cert'), MountedSecret('ca')))
    assert '; ca contains only CERTIFICATE' in refusal


@pytest.mark.usefixtures('tls')
def test_any_path_object_is_named_by_its_path_in_a_warning(caplog: Log) -> None:
    Path('ca').write_bytes(FIRST + b64encode(SECOND))
    TLS('cert', 'key', MountedSecret('ca')).server_context()
    assert "the TLS file 'ca' has a part" in caplog.text


@pytest.mark.usefixtures('tls')
def test_certificate_is_not_blamed_for_an_empty_key_path() -> None:
    assert 'cert' not in refusal_of(TLS('cert', ''))


PKCS12 = 'openssl pkcs12 -export -in cert -inkey key -certfile ca -passout pass: -out OLD'
PKCS7 = 'openssl crl2pkcs7 -nocrl -certfile {name} -out OLD'

needs_openssl = pytest.mark.skipif(
    os.name != 'posix' or shutil.which('openssl') is None, reason='needs openssl and a shell'
)


def run(command: str) -> None:
    subprocess.run(['/bin/sh', '-c', command], check=True, capture_output=True)


def follow_advice(message: str) -> bytes:
    """Run the command of a message on the file OLD, and return its output."""
    (command,) = re.findall('`(.*)`', message)
    run(f'{command} -passin pass:' if 'pkcs12' in command else command)  # instead of a prompt
    return Path('NEW').read_bytes()


@pytest.mark.more
@needs_openssl
@pytest.mark.parametrize(
    ('name', 'conversion'),
    [
        *((name, PKCS12) for name in FILES),
        *((name, 'openssl base64 -in {name} -out OLD') for name in FILES),
        *((name, 'openssl x509 -outform DER -in {name} -out OLD') for name in ('cert', 'ca')),
        *((name, PKCS7) for name in ('cert', 'ca')),
        *((name, f'{PKCS7} -outform DER') for name in ('cert', 'ca')),
        ('key', 'openssl pkey -outform DER -in key -out OLD'),
        ('key', 'openssl pkcs8 -topk8 -nocrypt -outform DER -in key -out OLD'),
    ],
)
def test_advised_command_cures_the_file(tls: TLS, name: str, conversion: str, caplog: Log) -> None:
    run(conversion.format(name=name))
    shutil.copy('OLD', name)
    Path(name).write_bytes(follow_advice(refusal_of(tls)))
    assert (count_authorities(tls), caplog.messages) == (1, [])
    if name == 'key':
        assert Path('NEW').stat().st_mode & 0o077 == 0


@pytest.mark.more
@needs_openssl
def test_advised_command_cures_an_appended_pkcs7_block(tls: TLS, caplog: Log) -> None:
    Path('second').write_bytes(SECOND)
    run(PKCS7.format(name='second'))
    Path('ca').write_bytes(FIRST + Path('OLD').read_bytes())
    assert count_authorities(tls) == 1
    Path('ca').write_bytes(FIRST + follow_advice(caplog.messages[0]))
    assert (count_authorities(tls), len(caplog.messages)) == (2, 1)

"""`TLS`: which certificates a node requires and trusts."""

import ssl
from pathlib import Path

import pytest
import trustme

from consensual.raft.errors import InvalidParameters
from consensual.tls import TLS, client_context


def test_only_mutual_tls_requires_certificates_from_clients(tmp_path: Path) -> None:
    """With and without it, nodes trust only the given authority, and show their own certificate."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / 'ca.pem')
    authority.issue_cert('127.0.0.1').private_key_and_cert_chain_pem.write_to_path(tmp_path / 'pem')
    for mutual, mode in ((True, ssl.CERT_REQUIRED), (False, ssl.CERT_NONE)):
        tls = TLS(tmp_path / 'pem', tmp_path / 'pem', tmp_path / 'ca.pem', mutual=mutual)
        assert tls.server_context().verify_mode == mode
        client = tls.client_context()
        assert (client.verify_mode, client.check_hostname) == (ssl.CERT_REQUIRED, True)
        assert client.cert_store_stats()['x509'] == 1


@pytest.mark.parametrize('missing', ['cert.pem', 'key.pem', 'ca.pem'])
def test_error_names_only_the_missing_file(tmp_path: Path, missing: str) -> None:
    """The error of `ssl` does not name any."""
    authority = trustme.CA()
    identity = authority.issue_cert('127.0.0.1')
    authority.cert_pem.write_to_path(tmp_path / 'ca.pem')
    identity.private_key_pem.write_to_path(tmp_path / 'key.pem')
    identity.cert_chain_pems[0].write_to_path(tmp_path / 'cert.pem')
    (tmp_path / missing).unlink()
    with pytest.raises(InvalidParameters) as error:
        client_context(tmp_path / 'cert.pem', tmp_path / 'key.pem', tmp_path / 'ca.pem')
    text = f'cannot load the TLS files: {tmp_path / missing}: [Errno 2] No such file or directory'
    assert str(error.value) == text


def test_client_trusts_only_the_given_authority_which_must_be_valid(tmp_path: Path) -> None:
    """Not those of the system, which sign certificates for everyone."""
    authority = tmp_path / 'ca.pem'
    trustme.CA().cert_pem.write_to_path(authority)
    assert client_context(None, None, authority).cert_store_stats()['x509'] == 1
    authority.write_text('no certificate')
    with pytest.raises(InvalidParameters, match=r'ca\.pem'):
        client_context(certificate=None, key=None, authority=authority)
    with pytest.raises(InvalidParameters, match='cannot load the TLS files'):
        client_context(None, None, '')

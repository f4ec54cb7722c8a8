"""Contexts for TLS on the loopback interface, whose certificate has a CA of its own."""

import ssl
from functools import cache
from pathlib import Path

import trustme


@cache
def _authority() -> trustme.CA:
    return trustme.CA()


def server_context() -> ssl.SSLContext:
    """Return a context for a server at 127.0.0.1."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    _authority().issue_cert('127.0.0.1').configure_cert(context)
    return context


def write_server_certificate(folder: Path) -> Path:
    """Write the key and the certificate of a server at 127.0.0.1 into one file; return its path."""
    path = folder / 'server.pem'
    _authority().issue_cert('127.0.0.1').private_key_and_cert_chain_pem.write_to_path(path)
    return path


def authority_certificate() -> bytes:
    """Return the certificate of the CA, in PEM."""
    return _authority().cert_pem.bytes()


@cache
def client_context() -> ssl.SSLContext:
    """Return a context that trusts the servers with a `server_context`."""
    return ssl.create_default_context(cadata=authority_certificate().decode())

"""TLS for connections between nodes, from PEM files."""

import os
import ssl
from dataclasses import dataclass, field
from os import PathLike
from pathlib import Path

from consensual.raft.errors import InvalidParameters

File = str | PathLike[str]


@dataclass(frozen=True, slots=True)
class TLS:
    """The certificate files of a node, in PEM format.

    certificate, key: identify the node. The key must not have a password.
    authority: the certificate of the CA that has signed the certificates of all nodes. No other CA
        is trusted. With None, the CAs of the system are trusted.
    mutual: if there is a CA, whether every client needs a certificate signed by it, too (mutual
        TLS). Without mutual TLS, the nodes need a token.
    """

    certificate: File
    key: File
    authority: File | None = None
    mutual: bool = field(default=True, kw_only=True)

    def server_context(self) -> ssl.SSLContext:
        """Return the settings for incoming connections. Raises `InvalidParameters`."""
        authority = self.authority if self.mutual else None
        context = _context(ssl.Purpose.CLIENT_AUTH, self.certificate, self.key, authority)
        if authority is not None:
            context.verify_mode = ssl.CERT_REQUIRED
        return context

    def client_context(self) -> ssl.SSLContext:
        """Return the settings for connections to other nodes. Raises `InvalidParameters`."""
        return client_context(self.certificate, self.key, self.authority)


def client_context(
    certificate: File | None, key: File | None, authority: File | None
) -> ssl.SSLContext:
    """Return the settings for connections to nodes. Raises `InvalidParameters`.

    certificate, key: identify the client, for mutual TLS.
    authority: the only trusted CA. With None, those of the system are trusted.
    """
    return _context(ssl.Purpose.SERVER_AUTH, certificate, key, authority)


def _context(
    purpose: ssl.Purpose,
    certificate: File | None,
    key: File | None,
    authority: File | None,
) -> ssl.SSLContext:
    files = [authority]  # the files that are being loaded, for the error message
    try:
        # With a `cafile`, the CAs of the system are not trusted. An empty string would
        # be ignored, but `Path('')` is an error.
        cafile = None if authority is None else Path(authority)
        context = ssl.create_default_context(purpose, cafile=cafile)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        if certificate is not None:
            files = [certificate, key]
            context.load_cert_chain(certificate, key, password=_no_password)
    except (OSError, ValueError) as error:
        given = [path for path in files if path is not None]
        # The error does not say which file is missing, or may not be read.
        unreadable = [path for path in given if not os.access(path, os.R_OK)]
        names = ', '.join(map(str, unreadable or given))
        advice = (
            '; use PEM files, and the private key that belongs to the certificate'
            if isinstance(error, ssl.SSLError)
            else ''
        )
        raise InvalidParameters(f'cannot load the TLS files: {names}: {error}{advice}') from error
    return context


def _no_password() -> str:
    """Raise `ValueError`. OpenSSL calls this function if the private key is encrypted."""
    raise ValueError(
        'the private key is encrypted, which is not supported: use a key without a password'
    )

"""Says why OpenSSL refuses a TLS file, or skips a part of it.

OpenSSL skips whatever is not a PEM block, and its errors do not say what it found instead. So this
module removes the valid blocks and the comments, and looks for common wrong forms in the rest.

It only explains, and OpenSSL alone decides what loads: a file with a skipped part may work, and an
upgrade must not make a node trust a further CA. Of a file's content, messages quote only the labels
of its blocks.
"""

import re
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from consensual._host.logs import get_logger


class Role(NamedTuple):
    """What a file must contain.

    label: the end of the label of such a PEM block.
    tool: the subcommand of `openssl` that converts it.
    selection: the options with which `openssl pkcs12` extracts it.
    output: how a shell command saves it. Unlike `>`, `openssl` hides a key from other users.
    """

    label: str
    tool: str
    selection: str
    output: str = '> NEW'


AUTHORITY = Role('CERTIFICATE', 'x509', '-nokeys -cacerts')
CERTIFICATE = Role('CERTIFICATE', 'x509', '-nokeys')
KEY = Role('PRIVATE KEY', 'pkey', '-nocerts -nodes', '| openssl pkey -out NEW')

_SKIPPED_MARK = re.compile(rb'(\A|^-----END.*\n)\xef\xbb\xbf', re.MULTILINE)
"""A byte order mark where OpenSSL begins to read, and so skips it: first, or after a block."""

_BLOCK = re.compile(
    rb'^-----BEGIN ([A-Z0-9. ]{1,40})-----[^\n!-~]*\n'
    rb'(?:Proc-Type:.*\nDEK-Info:.*\n)?[A-Za-z0-9+/=\s]*+^-----END \1-----[^\n!-~]*$',
    re.MULTILINE,
)
"""A PEM block that OpenSSL reads. The group is its label."""

_COMMENT = re.compile(rb'^[ \t]*(?:#|;|//)(?:.*-BEGIN.*[A-Za-z0-9+/=\s]*|.*)', re.MULTILINE)
"""A line that is commented out. If it begins a block, that disables the whole block."""

_PKCS7 = 'PKCS#7 data, which holds no key: extract its certificates with'

_WRONG_FORMS = (
    (rb'B\0E\0G\0I\0N', 'text in UTF-16: save it as UTF-8'),
    (
        rb'0(?:\x80|\x82..)\x02\x01\x03',  # a sequence that begins with the version 3
        'PKCS#12 data: convert it with `openssl pkcs12 {selection} -in OLD -out NEW`',
    ),
    (
        rb'\x06\x09\*\x86H\x86\xf7\r\x01\x07\x02',  # the object identifier of signed data
        f'{_PKCS7} `openssl pkcs7 -print_certs -inform DER -in OLD -out NEW`',
    ),
    (
        rb'\x06.[*+U]|\x02\x01[\0\x01][\x02\x04]',  # an object identifier, or the version of a key
        'binary DER data: convert it with `openssl {tool} -inform DER -in OLD -out NEW`',
    ),
    (
        rb'LS0tLS1CRUdJT',  # '-----BEGIN'
        'PEM in base64, as in a Kubernetes secret: decode it with `base64 -d < OLD {output}`',
    ),
    (rb'-----\\[rn]', 'a literal \\n in place of each line break: use real line breaks'),
    (rb'^[ \t]+-----(?:BEGIN|END)', 'an indented PEM block: remove the indentation'),
    (rb'\xef\xbb\xbf-----', 'a byte order mark after the first line: remove the mark'),
    (
        rb'-{10}BEGIN|-----[ \r]?M[A-Za-z0-9+/]{63}',
        'PEM with missing line breaks: put each BEGIN and END marker on a line of its own',
    ),
    (
        rb'^[^\w\n]*-BEGIN[^\n]{1,40}(?:CERTIFICATE|KEY)|BEGIN[^\n]{1,60}\nM[A-Za-z0-9+/]{63}',
        'a PEM block that is cut off, or has stray characters: copy it again from its source',
    ),
    (rb'^M[A-Za-z0-9+/]{63}', 'base64 without BEGIN and END lines: copy the whole PEM block'),
)
"""Patterns in the text that OpenSSL skips, each with its form and cure. The first match counts."""


def explain_refusal(error: Exception, files: Mapping[Role, str]) -> str:
    """Return why OpenSSL has refused to load these files together, and what to do."""
    contents = [(path, role, _read_again(path)) for role, path in files.items()]
    known = [(path, role, data) for path, role, data in contents if data is not None]
    for path, role, data in known:
        if fault := _explain_absence(data, role):
            return f'{path} {fault}'
    # Each file has the block that it needs. A skipped part is not to blame for a wrong key.
    if 'PEM' not in str(error):
        return 'use PEM files, and the private key that belongs to the certificate'
    for path, role, data in known:
        if form := _find_wrong_form(data, role):
            return f'{path} {_describe_part(form)}'
    return 'the PEM data is damaged: copy it again from its source'


def warn_of_skipped_part(path: str, role: Role) -> None:
    """Warn if a file that OpenSSL has loaded also has a certificate in a wrong form."""
    data = _read_again(path)
    if data is not None and (form := _find_wrong_form(data, role)):
        _warn_once(path, form, crc32(data))


@cache  # a node makes many contexts, so warn again only if the file has changed
def _warn_once(path: str, form: str, _checksum: int) -> None:
    get_logger().warning('the TLS file %r %s', path, _describe_part(form))


def _describe_part(form: str) -> str:
    # A conversion of the whole file would drop its other certificates.
    return f'has a part that OpenSSL cannot use. Correct only that part, which is {form}'


def _read_again(path: str) -> bytes | None:
    """Return the content of a regular file, or else None. A pipe can be read only once."""
    file = Path(path)
    try:
        return _SKIPPED_MARK.sub(rb'\1', file.read_bytes()) if file.is_file() else None
    except OSError:
        return None


def _explain_absence(data: bytes, role: Role) -> str:
    """Return what a file has instead of the block that it needs; '' if it has that block."""
    labels = sorted({label.decode() for label in _BLOCK.findall(data)})
    if any(label.endswith(role.label) and 'SSH' not in label for label in labels):
        return ''
    if form := _find_wrong_form(data, role):
        return f'contains {form}'
    needed = f'a {role.label} in PEM format'
    if labels:
        return f'contains only {", ".join(labels)}: pass the file that has {needed}'
    if data.strip():
        return f'has no BEGIN line: pass a file that has {needed}'
    return f'is empty: it must contain {needed}'


def _find_wrong_form(data: bytes, role: Role) -> str:
    """Return the form and the cure of a certificate or key that OpenSSL skips; '' for none."""
    rest = _COMMENT.sub(b'', _BLOCK.sub(b'', data))
    for pattern, form in _WRONG_FORMS:
        if re.search(pattern, rest, re.MULTILINE | re.DOTALL):
            return form.format(**role._asdict())
    if b'PKCS7' in _BLOCK.findall(data):
        return f'{_PKCS7} `openssl pkcs7 -print_certs -in OLD -out NEW`'
    return ''

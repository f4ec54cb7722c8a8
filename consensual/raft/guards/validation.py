"""Checks the arguments of a node and its methods: addresses, timeouts, settings.

A node's id is the host and port of its URL. Host names are never resolved.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from datetime import timedelta
from inspect import getattr_static, isfunction
from ipaddress import IPv6Address
from math import inf
from typing import TYPE_CHECKING

from msgspec.structs import replace
from yarl import URL

from consensual.raft.core.configuration import Address
from consensual.raft.errors import InvalidAddress, InvalidParameters
from consensual.raft.interfaces import current_handler

if TYPE_CHECKING:
    from consensual.raft.core.state import Settings
    from consensual.raft.core.versions import Program
    from consensual.raft.interfaces import Storage

CHANGE_TIMEOUT = 30.0
"""Default timeout of calls that attach or detach nodes, in seconds."""

VERIFICATION_TIMEOUT = 300.0
"""Default timeout for the comparison of the states of all members, in seconds.

A state with a million objects can take a minute. The wait for a silent member ends much earlier.
"""


AnyURL = URL | str
"""The URL of a node, as users may pass it."""


def settings_of(
    heartbeat: float,
    election_timeout: float | None,
    snapshot_every: int,
    peers: tuple[Address, ...],
    program: Program,
    *,
    hold: bool,
) -> Settings:
    """Return the settings of the Raft core. See `Node.from_url` for the parameters.

    Raises `InvalidParameters`.
    """
    from consensual.raft.core.state import Settings  # noqa: PLC0415 - only a node needs the core

    check_timeout(heartbeat, 'heartbeat')
    timeout = 5 * heartbeat if election_timeout is None else election_timeout
    if not 2 * heartbeat <= check_timeout(timeout, 'election_timeout'):
        raise InvalidParameters(
            f'invalid election_timeout {timeout}: pass a finite number of seconds that is at least '
            f'two heartbeats ({2 * heartbeat:g} s)'
        )
    if not isinstance(snapshot_every, int) or snapshot_every < 1:
        raise InvalidParameters(
            f'invalid snapshot_every {snapshot_every!r}: pass a number of commands (at least 1)'
        )
    # The leader drops a new node that has not replied for `attach_timeout` seconds. If the call
    # that attaches the node has the default timeout, this happens about four election timeouts
    # before the call times out, so there is time to tell the caller the reason. With election
    # timeouts above 3.75 s, `attach_timeout` would be below 15 s, or even negative: use 15 s then.
    attach_timeout = max(15.0, CHANGE_TIMEOUT - 4 * timeout)
    return Settings(
        heartbeat,
        timeout,
        attach_timeout,
        snapshot_every=snapshot_every,
        peers=peers,
        program=program,
        is_held=hold,
        replica_timeout=max(60.0, 10 * timeout),
    )


def with_membership(
    settings: Settings,
    *,
    finds_peers: bool,
    expect: int | None,
    remove_after: float | None,
    has_backup: bool,
    voter: bool = True,
) -> Settings:
    """Return `settings` with the membership options of `Node.from_url` validated and filled in.

    Raises `InvalidParameters`.
    """
    if expect is not None and (type(expect) is not int or expect < 1):
        raise InvalidParameters(f'invalid expect {expect!r}: pass a number of voters (at least 1)')
    if has_backup and not voter:
        raise InvalidParameters(
            'a replica cannot start a cluster, so give the backup only to voters'
        )
    if finds_peers and voter and expect is None:
        raise InvalidParameters(
            'looking up peers needs expect, the number of voters: without it, nodes that find only '
            'some of the others could form separate clusters'
        )
    if has_backup and (finds_peers or not settings.peers):
        raise InvalidParameters(
            'a backup needs a fixed list of peers, so that only one node restores it: pass peers'
        )
    if remove_after is not None:
        if expect is None:
            raise InvalidParameters(
                'remove_after needs expect, the number of voters that must remain: without it, '
                'the cluster could shrink to a single node'
            )
        refuse_timedelta('remove_after', remove_after)
        if not (shortest := 2 * settings.election_timeout) <= remove_after < inf:
            raise InvalidParameters(
                f'invalid remove_after {remove_after!r}: pass a finite number of seconds that is '
                f'at least two election timeouts ({shortest:g} s), and longer than a restart takes'
            )
    return replace(
        settings,
        finds_peers=finds_peers,
        expected_voters=expect or 0,
        remove_after=remove_after or 0.0,
        has_backup=has_backup,
        is_replica=not voter,
    )


def with_retired(settings: Settings, retired: Collection[str]) -> Settings:
    """Return `settings` with the retired feature flags added.

    They also become part of this node's version, so the other members see them as ordinary flags.

    Raises `InvalidParameters`.
    """
    is_list = isinstance(retired, Collection) and not isinstance(retired, str)
    if not is_list or not all(map(_is_flag, retired)):
        raise InvalidParameters(
            f'invalid retired {retired!r}: pass a list of flag names that used to be in changes'
        )
    program = settings.program
    if program is None:
        return settings
    flags = tuple(sorted({*program.changes, *retired}))
    return replace(
        settings, program=replace(program, changes=flags), retired=tuple(sorted({*retired}))
    )


def _is_flag(name: object) -> bool:
    return isinstance(name, str) and name != '' and not name.startswith('consensual ')


def check_voter(voter: bool) -> bool:
    """Return `voter`, or raise `InvalidParameters` if it is not a bool.

    A string such as 'false' would otherwise count as true.
    """
    if type(voter) is not bool:
        raise InvalidParameters(f'invalid voter {voter!r}: pass True or False')
    return voter


def peers_of(urls: Collection[AnyURL], me: Address, *, voter: bool = True) -> tuple[Address, ...]:
    """Return the addresses of the nodes that form a cluster, without duplicates.

    urls: the argument `peers` of `Node.from_url`; it may be empty.
    me: the address of this node.
    voter: False for a replica, which need not be among its peers.

    Raises `InvalidAddress`, and `InvalidParameters` if `urls` is not empty and lacks this node.
    """
    if isinstance(urls, URL):
        raise TypeError(ask_for_list('peers', urls))
    if isinstance(urls, str) and urls:
        raise InvalidAddress(ask_for_list('peers', urls))
    peers = {address.id: address for address in map(address_of, urls)}
    if voter and peers and me.id not in peers:
        raise InvalidParameters(
            f'invalid peers {", ".join(peers)}: {me.id} is not among them. Pass the same list on '
            'every node, with the address of each node'
        )
    return tuple(peers.values())


def ask_for_list(name: str, url: AnyURL) -> str:
    """Return the message for one URL, or several in one string, where a list is required."""
    parts = re.split(r',\s*(?=\w+://)', str(url))
    return f'invalid {name}: pass a list of URLs, as in {[hide_credentials(it) for it in parts]}'


def find_same_node(urls: Collection[AnyURL]) -> str | None:
    """Return a message about two different URLs with one id; None if there are none."""
    by_id: dict[str, URL] = {}
    for url in map(URL, urls):
        first = by_id.setdefault(id_of(url), url)
        if first != url:
            return (
                f'{first} and {url} are the same node, because a node is identified only by its '
                'host and port. Two such nodes can form separate clusters: give each its own host '
                'name or port'
            )
    return None


def check_storage(storage: Storage) -> Storage:
    """Return the storage. Raises `InvalidParameters` if it is not one, for example a file name."""
    if not hasattr(storage, 'load'):
        raise InvalidParameters(
            f'invalid storage {storage!r}: to use a file, pass '
            'consensual.storage.SQLiteStorage(path)'
        )
    return storage


def lacks_instance(value: object, method: str) -> bool:
    """Return whether the value is a class, and that method of it needs an instance."""
    return isinstance(value, type) and isfunction(getattr_static(value, method, None))


def refuse_timedelta(name: str, seconds: object) -> None:
    """Raise `TypeError` for a `timedelta`, before an operator raises a more obscure one.

    Inside a command, this does nothing: its error is stored, and must be that of earlier releases.
    """
    if isinstance(seconds, timedelta) and not hasattr(seconds, '__float__'):
        call = current_handler.get()
        if call is None or not call.is_active:
            raise TypeError(ask_for_seconds(name, seconds))


def ask_for_seconds(name: str, duration: timedelta) -> str:
    """Return the message for a `timedelta` where a number is required."""
    return f'invalid {name} {duration!r}: pass seconds, with .total_seconds()'


def check_timeout(timeout: float, name: str = 'timeout') -> float:
    """Return the timeout, in seconds, if it is finite and above 0.

    Raises `InvalidParameters` otherwise.
    """
    try:
        if 0 < timeout < inf:
            return timeout
    except TypeError:  # for example, a string from an environment variable
        if isinstance(timeout, timedelta):
            raise InvalidParameters(ask_for_seconds(name, timeout)) from None
    raise InvalidParameters(f'invalid {name} {timeout!r}: pass a finite number above 0, in seconds')


def id_of(url: URL) -> str:
    """Return the id of the node at that URL: host and port, with an IPv6 host in brackets.

    The port is omitted if it is the scheme's default, such as 80 for http.
    """
    return url.host_port_subcomponent or ''


def is_among(url: URL, urls: Collection[URL]) -> bool:
    """Return whether one of the URLs names the same node, with any scheme and path."""
    return id_of(url) in map(id_of, urls)


def hide_credentials(text: str) -> str:
    """Redact possible secrets in URLs: `http://user:password@host?key=1` becomes `…@host?…`."""
    # The lookbehind tries each word once. Without it, a long word would take quadratic time.
    return re.sub(r'(?<!\S)[^\s@?]*[@?]\S*', _hide_in_word, text)


def _hide_in_word(match: re.Match[str]) -> str:
    word = match[0].rstrip('\'")]>,.:;?')
    punctuation = match[0][len(word) :]
    quote = word[0] if word.startswith(('"', "'")) else ''
    address, _, query = word.partition('?')
    if '@' in query:  # a password with a `?`, or a query with an `@`: either side may be secret
        return f'{quote}…{punctuation}'
    if '@' in address:
        address = f'{quote}…@{address.rpartition("@")[2]}'
    return f'{address}?…{punctuation}' if query else address + punctuation


def parse_url(url: AnyURL) -> URL:
    """Like `URL(url)`, but its errors name a wrong type, and an IPv6 address without brackets."""
    try:
        return URL(url)
    except TypeError:
        raise TypeError(f'invalid URL of type {type(url).__name__}: pass a string') from None
    except ValueError:
        authority = str(url).partition('//')[2].partition('/')[0]
        if not (_is_ipv6(authority) or _is_ipv6(authority.rpartition(':')[0])):
            raise
    raise ValueError('an IPv6 address needs brackets, as in http://[::1]:8000')


def _is_ipv6(text: str) -> bool:
    try:
        IPv6Address(text)
    except ValueError:
        return False
    return True


def address_of(url: AnyURL) -> Address:
    """Return the address of the node at that URL. Nothing is resolved.

    Raises `InvalidAddress` for a URL without a host, with a query or fragment, or with a user or
    password, because addresses are sent to all members.
    """
    try:
        url = parse_url(url)
    except TypeError:
        raise InvalidAddress(
            f'invalid node address {url!r}: pass a URL, such as node.url'
        ) from None
    except ValueError as error:
        raise InvalidAddress(f'invalid node address: {hide_credentials(str(error))}') from None
    if not url.scheme or not url.host:
        raise InvalidAddress(
            f'invalid node address {hide_credentials(str(url))}: use http://HOST:PORT, or '
            'SCHEME://NAME/PATH with a custom transport'
        )
    if url.user is not None or url.password is not None:
        raise InvalidAddress(f'invalid node address at {url.host}: it must not contain credentials')
    if url.query_string or url.fragment:
        raise InvalidAddress(
            f'invalid node address {hide_credentials(str(url))}: it must not have a query or '
            'fragment'
        )
    # Not str(url): it turns http://a:80 into http://a, and for yarl these two are not equal. Other
    # nodes must get a URL that is equal to this one.
    return Address(id_of(url), f'{url.scheme}://{url.raw_authority}{url.raw_path}')


def url_of(address: str, own: URL) -> URL:
    """Return the URL of a peer for the Sender, in the form of this node's own URL.

    A member's address always has a path, as in http://a:1/. That equals http://a:1 as a URL, but
    not as text, and transports use the text as a key. So keep the path '/' only if `own` has it.
    """
    url = URL(address)
    return url.with_path('') if url.path == '/' and not str(own).endswith('/') else url

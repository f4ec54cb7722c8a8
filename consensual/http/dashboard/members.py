"""The members of a cluster as the web page shows them, and plain sentences about them."""

from collections.abc import Iterator, Mapping
from typing import Any, Optional

from msgspec import Struct, to_builtins
from yarl import URL

from consensual.http.limits import MAX_LAG
from consensual.raft import MemberReport, NodeMetrics, NodeStatus

SILENCE = 2.5
"""Seconds without a report after which a member is silent. A busy member may miss one report."""

LOW_DISK = 1 << 29
"""With fewer free bytes than this, the page reports that a disk is almost full."""


class Member(Struct):
    """A member as the page shows it.

    name: host and port.
    role: as in `NodeStatus`; 'silent' if it does not reply, 'unknown' if its role is not known yet.
    membership: 'voter', 'learner', or '' if it is in no cluster.
    lag: number of the leader's entries that it has not stored yet; None if that is unknown.
    snapshot_progress: the share of a snapshot that it has received; None if it receives none.
    seconds_since_reply: time since its last report; None if there was none.

    For the other fields, see `NodeStatus`, `NodeMetrics` and `MemberReport`.
    """

    url: str
    name: str
    role: str
    membership: str
    term: int = 0
    commit_index: int = 0
    applied_index: int = 0
    snapshot_index: int = 0
    snapshot_size: int = 0
    log_entries: int = 0
    lag: Optional[int] = None
    snapshot_progress: Optional[float] = None
    seconds_since_reply: Optional[float] = None
    version: str = ''
    memory: Optional[int] = None
    disk_used: Optional[int] = None
    disk_free: Optional[int] = None
    error: str = ''
    snapshot_failure: str = ''
    verification: Optional[dict[str, Any]] = None


def make_members(
    status: NodeStatus,
    metrics: NodeMetrics,
    reports: Mapping[str, tuple[float, MemberReport]],
    errors: Mapping[str, str],
    now: float,
) -> dict[str, Member]:
    """Return the members by name.

    status, metrics: the status and the metrics of the node that serves the page.
    reports: the last report of each member by name, with the time when it arrived.
    errors: why members have not replied to the last request, by name.
    """
    own, leader = name_of(status.url), name_of(status.leader)
    fields: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
        name: (report.status, report.metrics) for name, (_, report) in reports.items()
    }
    fields[own] = to_builtins((status, metrics), enc_hook=str)
    _, of_leader = fields.get(leader, ({}, {}))
    peers = {name_of(URL(peer['url'])): peer for peer in of_leader.get('peers', ())}
    members = {}
    for url in (*status.voters, *status.learners) or (status.url,):
        name = name_of(url)
        heard_at, report = reports.get(name, (None, MemberReport()))
        its_status, its_metrics = fields.get(name, ({}, {}))
        is_silent = name != own and (heard_at is None or now - heard_at > SILENCE)
        error = errors.get(name, '') if is_silent else ''
        role = 'unknown' if is_silent else its_status.get('role', 'unknown')
        peer = peers.get(name, {})
        member = members[name] = Member(str(url), name, 'unknown', _membership(url, status))
        for field in ('term', 'commit_index', 'applied_index', 'snapshot_index'):
            setattr(member, field, its_status.get(field, 0))
        for field in ('log_entries', 'snapshot_size'):
            setattr(member, field, its_metrics.get(field, 0))
        for field in ('version', 'memory', 'disk_used', 'disk_free', 'verification'):
            setattr(member, field, getattr(report, field))
        if error:
            member.role = 'silent'
        elif name == leader:
            member.role = 'leader'
        elif role != 'leader':  # a claim to lead is outdated, so the role stays 'unknown'
            member.role = role
        member.lag = 0 if name == leader else _lag(peer, its_status, status)
        member.snapshot_progress = (peer or its_status).get('snapshot_progress')
        member.error = error or its_status.get('failure') or ''
        member.snapshot_failure = its_status.get('snapshot_failure') or ''
        if name == own:
            member.seconds_since_reply = 0.0
        elif heard_at is not None:
            member.seconds_since_reply = round(now - heard_at, 1)
    return members


def _lag(
    peer: Mapping[str, Any], its_status: Mapping[str, Any], status: NodeStatus
) -> Optional[int]:
    """Return how many entries a member lacks. `peer` is its progress, as the leader knows it."""
    lag: Optional[int] = peer.get('lag')
    if peer.get('match_index') == 0:  # a new leader does not know yet what the member has
        lag = max(0, status.last_index - its_status.get('last_index', 0))
    return lag


def _membership(url: URL, status: NodeStatus) -> str:
    if url in status.voters:
        return 'voter'
    return 'learner' if url in status.learners or _is_joining(status) else ''


def _is_joining(status: NodeStatus) -> bool:
    """Return whether this node is a learner that does not know the members of its cluster yet."""
    return status.role != 'detached' and not status.voters


def name_of(url: Optional[URL]) -> str:
    """Return host and port of a URL, which identify a node; '' for None."""
    return '' if url is None else url.authority


def find_problems(status: NodeStatus, members: Mapping[str, Member]) -> list[str]:
    """Return a sentence for each problem. Its text is constant, so that it causes one event."""
    problems = _own_problems(status)
    voters = [member for member in members.values() if member.membership == 'voter']
    if 2 * sum(voter.role == 'silent' for voter in voters) >= max(1, len(voters)):
        problems.append(
            f'{name_of(status.url)} does not reach a majority of the voters. If they run, it is '
            'cut off, and this page is out of date: open that of another member.'
        )
    for member in members.values():
        if member.role == 'silent':
            problems.append(f'{member.name} does not reply.')
        elif member.applied_index < member.snapshot_index:
            problems.append(f'{member.name} is restoring its state from a snapshot.')
        elif member.membership == 'voter' and (member.lag or 0) > MAX_LAG:
            problems.append(f'{member.name} is more than {MAX_LAG} entries behind the leader.')
        if member.disk_free is not None and member.disk_free < LOW_DISK:
            problems.append(f'The disk of {member.name} is almost full.')
    problems += [
        f'The latest snapshot of {member.name} failed, so its log keeps growing. For the reason, '
        'run: consensual status'
        for member in members.values()
        if member.snapshot_failure
    ]
    checks = [member.verification for member in members.values() if member.verification]
    latest = max(checks, key=lambda check: check['index'], default=None)
    if latest is not None and latest['differing']:
        names = ', '.join(name_of(URL(url)) for url in latest['differing'])
        text = f'The state of {names} differs'
        if not latest['agreeing']:
            text = f'The states of {names} differ, and none has a majority'
        problems.append(f'{text}. For advice, run: consensual verify')
    versions = sorted({member.version for member in members.values() if member.version})
    if len(versions) > 1:
        problems.append(f'The members run different versions: {", ".join(versions)}.')
    return problems


def _own_problems(status: NodeStatus) -> list[str]:
    """Return the problems of the node that serves the page."""
    own = name_of(status.url)
    problems = [f'{own} waits: {text}' for text in status.obstacles]
    if status.failure is not None:
        problems.append(f'{own} has stopped because of an error: {status.failure}')
    elif status.awaits_readmission:
        problems.append(f'The data of {own} are out of date. It waits until its cluster adds it.')
    elif status.role == 'detached':
        problems.append(f'{own} is not in a cluster.')
    elif status.leader is None and not _is_joining(status):
        problems.append(f'{own} knows no leader. Commands wait until a majority elects one.')
    return problems


def describe_changes(
    old_status: NodeStatus,
    old_members: Mapping[str, Member],
    status: NodeStatus,
    members: Mapping[str, Member],
) -> Iterator[str]:
    """Yield a sentence for each change: of the leader, the members, and their snapshots."""
    leader = status.leader
    if leader is not None and (leader, status.term) != (old_status.leader, old_status.term):
        yield f'{name_of(leader)} is the leader of term {status.term}.'
    yield from _membership_changes(old_status, status)
    for name, member in members.items():
        old = old_members.get(name)
        if old is None:
            continue
        if old.role == 'silent' and member.role != 'silent':
            yield f'{name} replies again.'
        if old.snapshot_progress is None and member.snapshot_progress is not None:
            yield f'{name} receives a snapshot.'
        if old.version and member.snapshot_index > old.snapshot_index:  # no version: no report yet
            yield f'{name} has a new snapshot, up to entry {member.snapshot_index}.'


def _membership_changes(old: NodeStatus, new: NodeStatus) -> Iterator[str]:
    if _is_joining(new) and not _is_joining(old):
        yield f'{name_of(new.url)} joins a cluster. It does not know the other members yet.'
    for url in new.learners:
        if url not in old.learners:
            yield f'{name_of(url)} is a new learner. It votes once it has caught up.'
    if old.stable and not new.stable and not new.learners:
        yield 'The voters change: commits need a majority of the old and of the new ones.'
    if not old.voters and new.voters:  # the first status with voters, as when the page is opened
        yield f'The cluster has {len(new.voters)} voters.'
        return
    for url in new.voters:
        if url not in old.voters:
            yield f'{name_of(url)} votes now.'
    for url in old.voters:
        if url not in new.voters:
            yield f'{name_of(url)} is not a voter any more.'

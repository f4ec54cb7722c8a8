"""The ids, the member list and the status of a node, in the format of etcd's API."""

from hashlib import blake2b
from typing import Any

from consensual import raft
from consensual.http.etcd.responses import without_defaults
from consensual.raft.validation import id_of as node_id_of

VERSION = '3.5.21'
"""The version of etcd that a node reports to clients.

Kubernetes requests the progress of watches only from 3.5.13 on. Otherwise its caches fall behind.
"""


def id_of(name: str) -> str:
    """Return an id in etcd's format for a node or cluster id: a 64-bit hash, as decimal text."""
    return str(int.from_bytes(blake2b(name.encode(), digest_size=8).digest()))


def members_of(node: 'raft.Node') -> list[dict[str, Any]]:
    """Return the members, as a node knows them."""
    status = node.status
    return [
        {
            'ID': id_of(node_id_of(url)),
            'name': f'{url.host}:{url.port}',
            'peerURLs': [str(url).removesuffix('/')],
            'clientURLs': [str(url).removesuffix('/')],
        }
        | ({'isLearner': True} if url in status.learners else {})
        for url in (*status.voters, *status.learners)
    ]


def status_of(node: 'raft.Node') -> dict[str, Any]:
    """Return the fields of the response to `maintenance/status`."""
    status, size = node.status, str(node.metrics().snapshot_size)
    others = {
        'dbSize': size,
        'dbSizeInUse': size,
        'errors': ['etcdserver: no leader'] if status.leader is None else [],
        'isLearner': status.id in map(node_id_of, status.learners),
    }
    return {
        'version': VERSION,
        'leader': '0' if status.leader is None else id_of(node_id_of(status.leader)),
        'raftIndex': str(status.commit_index),
        'raftTerm': str(status.term),
        'raftAppliedIndex': str(status.applied_index),
        **without_defaults(others),
    }

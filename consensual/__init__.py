"""Raft for asyncio: keeps the same state in several processes.

`Cluster` is the easiest way to use it; see `consensual.objects`. For `Node` see `consensual.raft`.
"""

from typing import TYPE_CHECKING

import consensual._host.logs  # noqa: F401 - makes log records safe
from consensual._compat import load_lazily

if TYPE_CHECKING:
    from consensual.objects import BlockingCluster, Cluster, command, context, query
    from consensual.raft import Node
    from consensual.tls import TLS
else:
    __getattr__, __dir__ = load_lazily(
        __name__,
        {
            'BlockingCluster': 'consensual.objects.blocking',
            'Cluster': 'consensual.objects.cluster',
            'Node': 'consensual.raft.node',
            'TLS': 'consensual.tls',
            'command': 'consensual.objects.decorators',
            'context': 'consensual.objects.decorators',
            'query': 'consensual.objects.decorators',
        },
    )

__version__ = '0.6.0-alpha'
__all__ = ['TLS', 'BlockingCluster', 'Cluster', 'Node', 'command', 'context', 'query']

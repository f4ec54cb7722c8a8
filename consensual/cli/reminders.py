"""What `serve` logs while a node cannot serve: what it waits for, and what to do."""

import asyncio
import logging
from typing import Optional

from yarl import URL

from consensual.cli.config import why_unreachable
from consensual.raft import Node, NodeStatus
from consensual.raft.validation import id_of

FIRST_REMINDER, REMINDER = 3.0, 60.0
"""Seconds until the first reminder of a node that cannot serve, and between reminders."""

logger = logging.getLogger('consensual')


async def remind_while_unavailable(node: Node) -> None:
    """Log what the node waits for while it cannot serve, every `REMINDER` seconds. Never return."""
    await asyncio.sleep(FIRST_REMINDER)
    while True:
        status = node.status
        if (known := _url_with_other_scheme(status)) is not None:
            logger.error(
                '%s cannot take part in its cluster, which knows it as %s: start it again with '
                'that URL. To change between http and https, restore a backup as a new cluster '
                '(see docs/operations.md)',
                node.url,
                known,
            )
        elif status.obstacles:
            logger.warning('%s waits for its cluster: %s', node.url, '; '.join(status.obstacles))
        elif status.role == 'detached' and not status.last_index:
            if problem := why_unreachable(node.url):  # once it has data, it must keep its URL
                logger.warning('%s', problem)
            logger.warning(
                '%(url)s has no data and is not in a cluster. If it was a member and lost its '
                'data, wait: the cluster adds it again once a majority of the voters runs, not '
                'counting this node (in a cluster of two, see docs/how-to/repair.md). If it is '
                'new, restart it with --peers and the URLs of all nodes, or run "consensual attach '
                '%(url)s --node MEMBER"',
                {'url': node.url},
            )
        elif status.awaits_readmission:  # it may have lost its latest writes
            logger.warning(
                'the data of %(url)s are out of date, so it does not serve requests. The cluster '
                'adds it again once a majority of the voters runs, not counting this node (in a '
                'cluster of two, see docs/how-to/repair.md)',
                {'url': node.url},
            )
        elif status.role == 'detached':
            logger.warning(
                '%(url)s has data but is not in a cluster, so it does not serve commands. If it '
                'was detached, stop this process. If its file comes from "storage readdress", run '
                '"consensual solo --node %(url)s"',
                {'url': node.url},
            )
        await asyncio.sleep(REMINDER)


def _url_with_other_scheme(status: NodeStatus) -> Optional[URL]:
    """Return the URL by which the cluster knows the node, if its scheme differs from the node's.

    Then the node does not recognise itself among the members, and neither side can connect.
    """
    for url in (*status.voters, *status.learners):
        if id_of(url) == status.id and url.scheme != status.url.scheme:
            return url
    return None

"""A node that starts from a stored snapshot."""

from tests.unit.raft.node.snapshotting_cluster import SnapshottingCluster


async def make_restarted_node(cluster: SnapshottingCluster, name: str = 'a') -> None:
    """Create a lone node that has crashed and must restore a snapshot.

    The snapshot has the entries `FILLED`, and the log has two more: 0 and 1. The node is not
    started. Restoring waits until `cluster.executor` resumes.
    """
    node = cluster.make(name)
    assert await node.solo() is None
    await cluster.fill(name)
    await node.take_snapshot()
    await cluster.fill(name, count=2)
    cluster.executor.pause()
    cluster.recover(name)

"""Lets an empty node find out whether it is a member that has lost its data."""

from asyncio import sleep
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from consensual.raft.core.configuration import NodeId
from consensual.raft.driver.operations import Operations


@asynccontextmanager
async def listen_for_members(operations: Operations, seconds: float) -> AsyncIterator[NodeId]:
    """Wait for `seconds`; yield a node whose cluster has a member at this node's address, or ''.

    This is for an empty node that is about to create a cluster. The node's calls wait until the
    block ends, so they reach a cluster that the block creates.
    """
    runtime = (await operations._running('solo')).runtime  # noqa: SLF001 - not for applications
    runtime.is_founding = True
    try:
        await sleep(seconds)
        yield runtime.state.known_to
    finally:
        runtime.is_founding = False
        runtime.schedule()

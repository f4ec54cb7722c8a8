"""`Node.operations`: solo, attach, detach and the like, with typed errors (docs/design.md §2)."""

import pytest

from consensual.raft import errors
from tests.support.cluster import Cluster, url_of, urls_of
from tests.support.ledger import LedgerWithoutSnapshots
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


async def test_operations_return_when_they_are_complete() -> None:
    """The status shows the result as soon as the call returns."""
    async with Cluster('', idle='abc') as cluster:
        await cluster['a'].operations.solo()
        await cluster['a'].operations.attach_nodes(urls_of('bc'))
        await cluster['b'].operations.transfer_leadership(url_of('b'))
        assert cluster['b'].status.role == 'leader'
        await cluster['b'].operations.detach_nodes(urls_of('a'))
        assert cluster['b'].status.voters == tuple(urls_of('bc'))


async def test_refused_operations_raise_typed_errors() -> None:
    async with Cluster('ab', idle='c') as cluster:
        with pytest.raises(errors.AlreadyMember):
            await cluster['a'].operations.attach_nodes(urls_of('b'))
        with pytest.raises(errors.InvalidParameters):
            await cluster['a'].operations.detach_nodes([])
        with pytest.raises(errors.UnknownMember):
            await cluster['a'].operations.detach_nodes(urls_of('c'))
        with pytest.raises(
            errors.UnknownMember, match='c is not a member of a cluster, so it cannot leave'
        ):
            await cluster['c'].operations.leave()
        cluster.make('d', state_machine=LedgerWithoutSnapshots())
        with pytest.raises(errors.SnapshotUnsupported):
            await cluster['d'].operations.take_snapshot()


async def test_repeated_leave_erases_no_data() -> None:
    """`Node.detach` erases a node that has left. `leave` never does; only `reset` erases data."""
    async with Cluster('ab') as cluster:
        await cluster['a'].execute('add', 1)
        await cluster.until_equal()
        await cluster['b'].operations.leave()
        with pytest.raises(errors.UnknownMember):
            await cluster['b'].operations.leave()
        assert cluster.ledgers['b'].entries == [1]
        await cluster['b'].operations.reset()
        assert cluster.ledgers['b'].entries == []


async def test_member_cannot_be_reset() -> None:
    """The cluster relies on the log and the vote of each member."""
    async with Cluster('ab') as cluster:
        with pytest.raises(errors.AlreadyMember, match='b is a member of a cluster: detach it'):
            await cluster['b'].operations.reset()
        assert cluster['b'].status.role == 'follower'

"""An operator attaches, sees, promotes and demotes replicas."""

import pytest

from consensual.etcd.responses import members_of
from tests.support.http.served_cluster import Output, consensual, nodes_served


@pytest.mark.asyncio
@pytest.mark.more
async def test_replica_is_attached_shown_promoted_and_demoted(capsys: Output) -> None:
    async with nodes_served(2) as (first, second):
        await first.operations.solo()
        assert await consensual('attach', '--replica', second.url, '--node', first.url) == 0
        await second.ensure_linearizable(timeout=60)
        assert await consensual('probe', '--ready', '--timeout', 30, '--node', second.url) == 0
        assert await consensual('upgrade', '--ignore-replicas', '--node', first.url) == 0
        assert await consensual('status', '--wait', 1, '--node', first.url) == 0
        rows = [line.replace(',', '').split() for line in capsys.readouterr().out.splitlines()]
        assert [row[0] for row in rows if 'replica' in row] == [second.status.id]
        assert [member.get('isLearner') for member in members_of(first)] == [None, True]
        assert await consensual('promote', second.url, '--node', first.url) == 0
        assert await consensual('demote', first.url, '--node', first.url) == 0
        assert (first.status.voters, first.status.replicas) == ((second.url,), (first.url,))

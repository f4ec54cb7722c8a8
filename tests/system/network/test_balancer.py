"""Clients whose only address is nginx keep their locks when the leader freezes."""

from pathlib import Path

import pytest

from tests.system.network.balancer import NGINX, fail_over

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.more,
    pytest.mark.skipif(NGINX is None, reason='nginx is not installed'),
]


async def test_clients_behind_a_balancer_keep_their_locks_in_a_failover(tmp_path: Path) -> None:
    """A third of the attempts goes to the frozen node, and hangs for longer than the locks last.

    All four attempts of one client can be that unlucky.
    """
    assert await fail_over(tmp_path, 12, ttl=25, seconds=0) <= 1

"""The web demo explains a failed call in the words of its page."""

import pytest

from consensual.cli.demo.web.controls import Controls, Detach, Enqueue
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.looptime(idle_timeout=2, noop_cycles=0)]


async def test_failed_call_gives_no_advice_for_python_or_the_shell() -> None:
    controls = Controls(3, heartbeat=0.05)
    await controls.start()
    controls.cluster.network.latency = 0.0
    await controls.carry_out(Detach('S3'))
    await until(lambda: controls.cluster.nodes['S3'].node.status.role == 'detached')
    await controls.carry_out(Enqueue('x', 'S3'))
    await until(lambda: controls.call_count == 0)
    await controls.close()
    failures = [event.text for event in controls.events.since(0) if event.is_bad]
    assert failures == ["S3: 'x': not done, because the node is not a member"]

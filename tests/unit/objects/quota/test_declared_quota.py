"""A command can declare `raises=QuotaExceeded`."""

from asyncio import get_running_loop
from dataclasses import dataclass

import pytest

from consensual import Cluster, Overloaded, ProcessorFailed, QuotaExceeded, command, direct
from consensual.objects import QuotaUsage, within_quota
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import PEERS
from tests.support.waiting import until
from tests.unit.objects.stack import limit_of

pytestmark = in_virtual_time


@dataclass
class FullShed:
    used: QuotaUsage = 5000

    @command(when=within_quota, raises=QuotaExceeded)
    def store(self) -> None:
        self.used += 1

    @command(raises=QuotaExceeded)
    def store_now(self) -> None:
        direct(self.store)()

    @command(raises=Exception)
    def try_anything(self) -> None:
        direct(self.store)()


@pytest.mark.parametrize(
    ('name', 'error', 'seconds'),
    [
        ('store_now', QuotaExceeded, 0),
        ('store', Overloaded, 1),
        ('try_anything', ProcessorFailed, 0),
    ],
)
async def test_caller_gets_it_from_the_body_of_a_command_that_names_it(
    name: str, error: type[Exception], seconds: int
) -> None:
    shed = FullShed()
    cluster = Cluster(PEERS[0], peers=PEERS[:1], state=shed, data=None, timeout=1, quota=1000)
    async with cluster:
        await until(lambda: limit_of(cluster) == 1000)
        start = get_running_loop().time()
        with pytest.raises(error, match='quota') as caught:
            await getattr(shed, name)()
        assert round(get_running_loop().time() - start) == seconds
        assert isinstance(caught.value.__cause__, QuotaExceeded)
        assert shed.used == 5000

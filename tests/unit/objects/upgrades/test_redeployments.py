"""A node starts again with its files, but with another version of its class, or other settings.

These tests run in real time, because the storage has a thread.
"""

import decimal
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from pathlib import Path

import pytest

from consensual import Cluster, command
from consensual.collections import Queue
from consensual.raft.errors import ProgramOutdated, UnknownAction
from tests.support.objects.stock import Counter

pytestmark = pytest.mark.asyncio


def one_node(state, folder):
    url = 'memory://a'
    return Cluster(url, peers=[url], state=state, data=folder, heartbeat=0.01, timeout=60)


class New(Counter):
    @command
    def subtract(self) -> int:
        self.count -= 1
        return self.count


@dataclass
class Shop:
    share: Decimal = Decimal(1)

    @command
    def split(self, among: int) -> Decimal:
        self.share = Decimal(1) / among
        return self.share


@pytest.mark.more
@pytest.mark.usefixtures('killed_at_stop')
async def test_release_with_a_new_command_can_be_rolled_back_until_that_is_called(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    for count, state in enumerate([Counter(), New(), Counter(), New()], 1):
        async with one_node(state, tmp_path) as cluster:
            await cluster.node.operations.upgrade()
            assert await state.add() == count
    assert 'missing commands' not in caplog.text  # no member can call it
    async with one_node(New(), tmp_path) as cluster:
        assert await cluster.state.subtract() == 3
    with pytest.raises(UnknownAction, match="no handler for the command 'subtract'"):
        async with one_node(Counter(), tmp_path):
            pass


@pytest.mark.more
@pytest.mark.usefixtures('killed_at_stop')
async def test_release_after_a_rollback_can_add_other_things(tmp_path: Path) -> None:
    """The log keeps the command that was rolled back."""

    class Other(Counter):
        doubled: bool = False

        @command
        def double(self) -> int:
            self.count, self.doubled = 2 * self.count, True
            return self.count

    async with one_node(New(), tmp_path) as cluster:
        await cluster.state.add()
    for expected in 2, 4:
        async with one_node(Other(), tmp_path) as other:
            assert await other.state.double() == expected
            await other.node.take_snapshot()


@pytest.mark.parametrize(('first', 'later'), [(4, 28), (28, 4)])
@pytest.mark.usefixtures('killed_at_stop')
async def test_decimal_context_of_the_cluster_outlives_that_of_the_process(
    first: int, later: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    third = Decimal('0.' + first * '3')
    with decimal.localcontext(prec=first):
        async with one_node(Shop(), tmp_path) as cluster:
            await cluster.state.split(3)
    for _ in 'from the log', 'from a snapshot':
        with decimal.localcontext(prec=later):
            async with one_node(Shop(), tmp_path) as cluster:
                assert cluster.state.share == third
                assert await cluster.state.split(3) == third
                await cluster.node.take_snapshot()
    assert f'use the decimal context of the cluster ({first} digits' in caplog.text


async def test_error_about_a_removed_field_of_a_job_names_its_class(tmp_path: Path) -> None:
    def office(*fields: str) -> object:
        mail = make_dataclass('Mail', [(name, str) for name in fields])
        return make_dataclass('Office', [('mails', Queue[mail])])(Queue[mail]())

    async with one_node(office('to', 'subject'), tmp_path):
        pass
    with pytest.raises(ProgramOutdated, match="the field 'subject' of 'Mail'"):
        async with one_node(office('to'), tmp_path):
            pass

"""A command does the same on every node, whatever its process has set."""

import decimal
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import pytest

from consensual.objects import command, query
from consensual.raft.errors import ProcessorFailed
from tests.objects.clusters import one_node
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


@dataclass
class Shop:
    share: Decimal = Decimal(1)

    @command
    def open(self, path: str) -> None:
        Path(path).read_text(encoding='utf-8')

    @command
    def split(self, among: int) -> Decimal:
        self.share = Decimal(1) / among
        return self.share

    @command
    def split_roughly(self, among: int) -> Decimal:
        decimal.getcontext().prec = 2
        return self.split_now(among)

    def split_now(self, among: int) -> Decimal:
        return Decimal(1) / among

    @query
    def half(self) -> Decimal:
        return self.share / 2


async def test_errors_of_the_system_are_outcomes() -> None:
    async with one_node(Shop()) as cluster:
        with pytest.raises(ProcessorFailed, match='FileNotFoundError'):
            await cluster.state.open('/missing')


@pytest.mark.parametrize('is_default', [False, True])
async def test_commands_calculate_with_28_digits(
    is_default: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The precision of the process is not used, and that of a command ends with it."""
    if is_default:
        monkeypatch.setattr(decimal.DefaultContext, 'prec', 4)
    with decimal.localcontext(prec=4):
        async with one_node(Shop()) as cluster:
            assert await cluster.state.split_roughly(3) == Decimal('0.33')
            assert await cluster.state.split(3) == Decimal('0.' + 28 * '3')
            assert await cluster.state.half() == Decimal('0.1' + 27 * '6')
        assert Decimal(1) / 3 == Decimal('0.3333')
    assert 'commands and queries use the usual decimal context' in caplog.text

"""A command does the same on every node, whatever its process has set or cannot print."""

# ruff: noqa: T201
import decimal
import io
import logging
import sys
from dataclasses import dataclass, field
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
    orders: list[str] = field(default_factory=list)
    share: Decimal = Decimal(1)

    @command
    def order(self, name: str) -> None:
        self.orders.append('begun')
        print('order of', name, flush=True)
        print('order of', name, file=sys.stderr, flush=True)
        logging.getLogger('shop').warning('order of %s', name)
        self.orders[-1] = name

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


class FullDisk(io.StringIO):
    """A stream that cannot be written."""

    def write(self, _: str) -> int:
        raise OSError(28, 'No space left on device')


def closed_stream() -> io.StringIO:
    """Return a stream that was closed."""
    stream = io.StringIO()
    stream.close()
    return stream


class BrokenHandler(logging.Handler):
    """A handler whose server has ended, and that does not handle its own errors."""

    def emit(self, record: logging.LogRecord) -> None:
        """Fail."""
        raise ConnectionRefusedError(record.getMessage())


@pytest.mark.parametrize('make_stream', [FullDisk, closed_stream])
async def test_output_never_fails_a_command(
    make_stream: type[io.StringIO], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other code gets the error, also after the command."""
    handler = BrokenHandler()
    logger = logging.getLogger('shop')
    logger.addHandler(handler)
    try:
        async with one_node(Shop()) as cluster:
            await cluster.state.order('ann')
            monkeypatch.setattr(sys, 'stdout', make_stream())
            monkeypatch.setattr(sys, 'stderr', make_stream())
            await cluster.state.order('bob')
            assert cluster.state.orders == ['ann', 'bob']
            with pytest.raises((OSError, ValueError)):
                print('outside of a command')
            with pytest.raises(ConnectionRefusedError):
                logger.warning('outside of a command')
    finally:
        logger.removeHandler(handler)


async def test_other_errors_of_the_system_are_outcomes() -> None:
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

"""An example whose class has changed still opens the data that its earlier version has stored."""

from pathlib import Path

import pytest

from tests.support.history import check_out, package_of, run_with
from tests.support.pages import ROOT

WITHOUT_PAID_ORDERS = '0.15'

SHOP = """
import asyncio, os, runpy, sys
from unittest.mock import patch
from consensual import Cluster

example, data, ending = sys.argv[1:]
with patch('asyncio.run', lambda main: main.close()), patch.dict(os.environ, NODE='', PEERS=''):
    orders = runpy.run_path(example)['Orders']()

async def main():
    async with Cluster('memory://a', peers=['memory://a'], state=orders, data=data) as cluster:
        await use(cluster)
        if ending == 'kill':
            os._exit(0)
"""

WRITE = """
async def use(cluster):
    for name, seconds in ('open', 3600), ('paid', 3600), ('unpaid', 0):
        await orders.order(name, seconds)
    await orders.pay('paid')
    async for names in cluster.watch(orders.list_cancelled):
        if names:
            return

asyncio.run(main())
"""

READ = """
async def use(cluster):
    print(await orders.list_cancelled())
    print([await orders.pay(name) for name in ('open', 'paid', 'unpaid')])

asyncio.run(main())
"""


@pytest.mark.long
@pytest.mark.parametrize('ending', ['stop', 'kill'])
def test_timers_keeps_its_open_and_cancelled_orders(ending: str, tmp_path: Path) -> None:
    earlier = check_out(WITHOUT_PAID_ORDERS, tmp_path / 'earlier', 'examples')
    example, data = 'examples/timers.py', tmp_path / 'data'
    run_with(package_of(WITHOUT_PAID_ORDERS), '-c', SHOP + WRITE, earlier / example, data, ending)
    output = run_with(ROOT, '-c', SHOP + READ, ROOT / example, data, 'stop')
    assert output.splitlines() == ["['unpaid']", '[True, True, False]']

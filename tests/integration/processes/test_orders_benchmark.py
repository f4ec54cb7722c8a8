"""`python -m benchmarks orders` runs. Times are not checked, because the machine may be busy."""

import re

import pytest

from benchmarks import orders
from benchmarks.orders_systems import SYSTEMS, Order, Totals
from benchmarks.workers.orders_turn import check_totals

ORDERS = [Order(number=0, customer=5, product=7), Order(number=1, customer=5, product=8)]
RIGHT = Totals(bought={5: 2}, sold={7: 1, 8: 1}, parcels={0: 1, 1: 1}, jobs=0)


@pytest.mark.long
@pytest.mark.parametrize('name', ['consensual', 'pgqueuer', 'pgqueuer polling'])
def test_orders_benchmark_measures_both_forms(name: str, capsys) -> None:
    if missing := SYSTEMS[name].find_missing():
        pytest.skip(f'needs: {missing}')
    options = ['--systems', name, '--runs=1', '--seconds=0.01', '--callers=2']

    assert orders.main(options) == 0  # not in `tmp_path`, which PostgreSQL's user cannot enter

    rows = re.findall(rf'^\| (.+) \| {name} \| [0-9]', capsys.readouterr().out, re.MULTILINE)
    assert rows == ['2 async', '2 blocking'] * len(orders.TABLES)


@pytest.mark.parametrize(
    ('name', 'wrong'),
    [
        ('bought', {5: 1}),
        ('sold', {7: 2}),
        ('parcels', {0: 1}),
        ('parcels', {0: 1, 1: 2}),
        ('jobs', 1),
    ],
)
def test_run_counts_only_if_each_effect_happened_once(name: str, wrong: object) -> None:
    check_totals(RIGHT, ORDERS)
    with pytest.raises(RuntimeError, match=f'these are wrong: {name}$'):
        check_totals(RIGHT._replace(**{name: wrong}), ORDERS)

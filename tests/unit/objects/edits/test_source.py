"""Which changes count as an edit. After a kill, nothing else decides."""

import ast
import importlib
import os
import sys
import zipfile
from pathlib import Path
from unittest import mock

import pytest

from tests.unit.objects.edits.versions import (
    DEARER,
    FLAGGED,
    call,
    deploy,
    prevent_agreed_snapshots,
    running,
    totals,
)
from tests.unit.objects.edits.versions import version as version  # noqa: PLC0414 - a fixture

REFUSED = 'ProgramOutdated'

EDITS = {
    'literal': DEARER,
    'imported constant': ('RATE = 1', 'RATE = 5'),
    'constant imported by a star': ('DISCOUNT = 0', 'DISCOUNT = 4'),
    'constant imported in a function': ('FINE = 0', 'FINE = 4'),
    'constant changed by a call': ('cash=1', 'cash=5'),
    'function of a module': ('0  # per cent', '4'),
    'method': ('0  # cents', '4'),
    'hook': ('amount += 0', 'amount += 4'),
    'new field': ('tip: int = 0', "tip: int = 0\n    a: str = ''\n    b: str = ''"),
    'option of a record': ('@dataclass\nclass Bill', '@dataclass(eq=False)\nclass Bill'),
    'method that no command names': ("'bill'", "'invoice'"),
    'false constant': ('DISCOUNT = 0', 'DISCOUNT = False'),
    'feature flag': FLAGGED,
}

NO_EDITS = {
    'comment': ('# per cent', '# %'),
    'docstring': ('        fee = 1', '        """Charge a fee."""\n        fee = 1'),
    'formatting': ("return 'paid'", 'return (\n    "paid"  # done\n)'),
    'module that the commands do not import': ('TITLE = 1', 'TITLE = 2'),
}


def total_after_a_kill(old, new):
    with running(old.Shop, 1) as simulation:
        call(simulation.leader, 'pay')
        deploy(simulation, new.Shop)
        return totals(simulation)[0]


@pytest.mark.parametrize('edit', EDITS.values(), ids=EDITS)
def test_edit_is_refused_after_a_kill(version, edit):
    assert total_after_a_kill(version(), version(edit)) == REFUSED


@pytest.mark.parametrize('change', NO_EDITS.values(), ids=NO_EDITS)
def test_other_change_starts_after_a_kill(version, change):
    assert total_after_a_kill(version(), version(change)) == 1


@pytest.mark.parametrize(
    ('place', 'expected'),
    [('site-packages', 5), ('dist-packages', 5), ('libs', REFUSED), ('libs.zip', REFUSED)],
)
def test_imported_module_counts_unless_it_is_installed(
    version, tmp_path, monkeypatch, place, expected
):
    def load(rate):
        folder = tmp_path / str(rate) / place
        folder.parent.mkdir()
        if place.endswith('.zip'):
            with zipfile.ZipFile(folder, 'w') as archive:
                archive.writestr('tariffs.py', f'RATE = {rate}')
        else:
            folder.mkdir()
            (folder / 'tariffs.py').write_text(f'RATE = {rate}')
        monkeypatch.syspath_prepend(folder)
        sys.modules.pop('tariffs', None)
        return version(('RATE = 1', 'from tariffs import RATE'))

    with running(load(1).Shop, 1) as simulation:
        call(simulation.leader, 'pay')
        deploy(simulation, load(5).Shop)
        del sys.modules['tariffs']
        assert totals(simulation) == [expected]


@pytest.mark.parametrize(
    ('action', 'edit', 'is_refused'),
    [
        ('pay', ('+= self.fee\n', '+= 5\n'), True),
        ('pay', ('self.fee = 1', 'self.fee = 5'), True),
        ('tip', ('self.pay(1)', '[self.pay(1), self.pay(1)]'), True),
        ('pay', ('self.fees = value', 'self.fees = value  # a number'), False),
    ],
    ids=['processor', 'constructor', 'lambda', 'comment'],
)
def test_processors_of_a_state_machine_are_covered(version, action, edit, is_refused):
    with running(version().Machine, 1) as simulation:
        node = simulation.leader
        node.execute(action).result()
        deploy(simulation, version(edit).Machine)
        assert bool(node.status.failure) == is_refused


def test_file_that_changes_between_its_import_and_the_start_counts_as_edited_later(version):
    """As under `gunicorn --preload`: the old code runs, but the node reads the new file."""
    shop = version()
    file = Path(shop.__file__)
    file.write_text(file.read_text().replace('fee = 1 *', 'fee = 50 *'))
    with running(shop.Shop, 1) as simulation:
        call(simulation.leader, 'pay')
        os.utime(file, (0, 0))  # to the next process, the file is old
        deploy(simulation, importlib.reload(shop).Shop)
        assert totals(simulation) == [REFUSED]


@pytest.mark.parametrize(
    ('code', 'file'),
    [
        ('from billing.rules.fees import FEE as FINE', 'billing/rules/fees.py'),
        ('import billing.taxes; FINE = billing.FEE', 'billing/__init__.py'),
    ],
    ids=['folder without __init__.py', 'parent package'],
)
def test_lazy_import_is_followed(version, tmp_path, code, file):
    def load(fee):
        for name in 'billing/__init__.py', 'billing/taxes.py', 'billing/rules/fees.py':
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(f'FEE = {fee}' if name == file else '')
        forget_billing()
        return version(('from .fines import FINE', code))

    def forget_billing():
        for name in [name for name in sys.modules if name.partition('.')[0] == 'billing']:
            del sys.modules[name]

    with running(load(0).Shop, 1) as simulation:
        call(simulation.leader, 'pay')
        deploy(simulation, load(40).Shop)
        forget_billing()
        assert totals(simulation) == [REFUSED]


def test_start_with_the_same_files_parses_nothing(version):
    """A reload stands for a new process."""
    shop = version()
    with running(shop.Shop, 1) as simulation:
        call(simulation.leader, 'pay')
        importlib.reload(shop)
        with mock.patch.object(ast, 'parse', wraps=ast.parse) as parse:
            deploy(simulation, shop.Shop)
        assert (totals(simulation), parse.call_count) == ([1], 0)


@pytest.mark.parametrize(('action', 'is_refused'), [('pay', True), ('other', False)])
def test_same_files_may_add_a_processor_but_not_replace_one(version, action, is_refused):
    shop = version()

    def rewired():
        machine = shop.Machine()
        machine.processors[action] = machine.processors['tip']
        return machine

    with running(shop.Machine, 1) as simulation:
        node = simulation.leader
        node.execute('pay').result()
        deploy(simulation, rewired)
        assert bool(node.status.failure) == is_refused


def test_module_that_appears_is_an_edit(version):
    optional = 'try:\n    from .local import RATE\nexcept ImportError:\n    pass\nRATES = '
    shop = version(('RATES = ', optional))
    with running(shop.Shop, 1) as simulation:
        call(simulation.leader, 'pay')
        Path(shop.__file__).with_name('local.py').write_text('RATE = 5')
        importlib.invalidate_caches()
        deploy(simulation, importlib.reload(shop).Shop)
        assert totals(simulation) == [REFUSED]


def test_source_is_that_of_the_imported_files(version):
    """A deployment replaces the files while the process runs. Only an import changes its code."""
    shop = version()
    with running(shop.Shop, 1) as simulation:
        prevent_agreed_snapshots(simulation)
        call(simulation.leader, 'pay')
        file = Path(shop.__file__)
        file.write_text(file.read_text().replace('fee = 1 *', 'fee = 50 *'))
        deploy(simulation, shop.Shop)
        assert totals(simulation) == [1]
        deploy(simulation, importlib.reload(shop).Shop)
        assert totals(simulation) == [REFUSED]


def test_path_that_cannot_be_examined_does_not_prevent_a_start(version):
    """An import may be named like another user's directory. A long name fails even for root."""
    guarded = f'try:\n    from {"x" * 300} import RATE\nexcept ImportError:\n    RATE = 1'
    shop = version(('RATE = 1', guarded))
    with running(shop.Shop, 1) as simulation:
        call(simulation.leader, 'pay')
        assert totals(simulation) == [1]

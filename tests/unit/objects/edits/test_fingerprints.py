"""Which edits count as an edit of a command. After a kill, nothing else decides."""

import ast
import importlib
from pathlib import Path
from unittest import mock

import pytest

from tests.unit.objects.edits.versions import DEARER, FLAGGED, call, deploy, running, totals
from tests.unit.objects.edits.versions import version as version  # noqa: PLC0414 - a fixture

REACHED = {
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
}

NOT_REACHED = {
    'docstring': ('        fee = 1', '        """Charge a fee."""\n        fee = 1'),
    'formatting': ("return 'paid'", 'return (\n    "paid"  # done\n)'),
    'query': ('-> int:\n        return self.fees', '-> int:\n        return self.fees + 0'),
    'command that is not replayed': ('fees -= 1', 'fees -= 2'),
    'new command': ('    @query', '    @command\n    def close(self) -> None: ...\n\n    @query'),
    'new attribute': ("    padding: str = ''", "    padding: str = ''\n    refunds: int = 0"),
    'unused method of a record': ("'bill'", "'invoice'"),
}


def total_after_a_kill(old, new, *, before=(), after=()):
    with running(old.Shop, 1, changes=before) as simulation:
        call(simulation.leader, 'pay')
        deploy(simulation, new.Shop, changes=after)
        return totals(simulation)[0]


@pytest.mark.parametrize('edit', REACHED.values(), ids=REACHED)
def test_edit_of_what_a_command_reaches_is_refused_after_a_kill(version, edit):
    assert total_after_a_kill(version(), version(edit)) == 'ProgramOutdated'


@pytest.mark.parametrize('edit', NOT_REACHED.values(), ids=NOT_REACHED)
def test_other_edits_start_after_a_kill(version, edit):
    assert total_after_a_kill(version(), version(edit)) == 1


def test_command_that_gains_a_flag_starts_after_a_kill(version):
    assert total_after_a_kill(version(), version(FLAGGED), after=['dear']) == 1


def test_flag_of_another_command_excuses_no_edit(version):
    new = version(FLAGGED, ('RATE = 1', 'RATE = 5'), ('-= 1', "-= 'lax' in context().changes"))
    total = total_after_a_kill(version(FLAGGED), new, before=['dear'], after=['dear', 'lax'])
    assert total == 'ProgramOutdated'


@pytest.mark.parametrize(
    ('action', 'edit', 'is_refused'),
    [
        ('pay', ('+= self.fee\n', '+= 5\n'), True),
        ('pay', ('self.fee = 1', 'self.fee = 5'), True),
        ('tip', ('self.pay(1)', '[self.pay(1), self.pay(1)]'), True),
        ('pay', ('self.fees = value', 'self.fees = int(value)'), False),
    ],
    ids=['processor', 'constructor', 'lambda', 'restore'],
)
def test_processors_of_a_state_machine_are_covered(version, action, edit, is_refused):
    with running(version().Machine, 1) as simulation:
        node = simulation.leader
        node.execute(action).result()
        deploy(simulation, version(edit).Machine)
        assert bool(node.status.failure) == is_refused


def test_start_with_the_same_files_parses_nothing(version):
    """A reload stands for a new process."""
    shop = version()
    with running(shop.Shop, 1) as simulation:
        call(simulation.leader, 'pay')
        importlib.reload(shop)
        with mock.patch.object(ast, 'parse', wraps=ast.parse) as parse:
            deploy(simulation, shop.Shop)
        assert (totals(simulation), parse.call_count) == ([1], 0)


def test_module_that_appears_is_an_edit(version):
    optional = 'try:\n    from .local import RATE\nexcept ImportError:\n    pass\nRATES = '
    shop = version(('RATES = ', optional))
    with running(shop.Shop, 1) as simulation:
        call(simulation.leader, 'pay')
        Path(shop.__file__).with_name('local.py').write_text('RATE = 5')
        importlib.invalidate_caches()
        deploy(simulation, importlib.reload(shop).Shop)
        assert totals(simulation) == ['ProgramOutdated']


def test_fingerprints_are_those_of_the_imported_files(version):
    """A deployment replaces the files while the process runs. Only an import changes its code."""
    shop = version()
    with running(shop.Shop, 1) as simulation:
        call(simulation.leader, 'pay')
        file = Path(shop.__file__)
        file.write_text(file.read_text().replace('fee = 1 *', 'fee = 50 *'))
        deploy(simulation, shop.Shop)
        assert totals(simulation) == [1]
        deploy(simulation, importlib.reload(shop).Shop)
        assert totals(simulation) == ['ProgramOutdated']


def test_path_that_cannot_be_examined_does_not_prevent_a_start(version):
    """An import may be named like another user's directory. A long name fails even for root."""
    guarded = f'try:\n    from {"x" * 300} import RATE\nexcept ImportError:\n    RATE = 1'
    shop = version(('RATE = 1', guarded))
    with running(shop.Shop, 1) as simulation:
        call(simulation.leader, 'pay')
        assert totals(simulation) == [1]

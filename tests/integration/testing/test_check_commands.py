"""`check_commands` finds commands that differ between nodes, and has no false alarms."""

import logging
import os
import random
import re
import socket
import sys
from dataclasses import dataclass, field
from datetime import date
from functools import cache
from importlib import import_module, reload
from importlib.util import LazyLoader, module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Any, Optional
from unittest import mock

import pytest

from consensual import command, context, query
from consensual.collections import Barrier
from consensual.raft import Context
from consensual.testing import CopiesDiffer, check_commands
from consensual.testing.determinism.definitions import dumps
from consensual.testing.determinism.hosts import Host
from consensual.testing.determinism.process import Call, Request
from tests.integration.testing.careless_state import CASES
from tests.support.run_python import run_python

QUICK = 'AgeOfMembers', 'TagsInOneText', 'InvoiceNumbers'
"""Classes that are checked in each run. Together, the others take longer."""


@pytest.mark.parametrize(
    ('type_', 'calls', 'message'),
    [
        pytest.param(
            *case, id=case[0].__name__, marks=() if case[0].__name__ in QUICK else pytest.mark.more
        )
        for case in CASES
    ],
)
def test_fault_is_found_and_explained(
    type_: type, calls: list[tuple[Any, ...]], message: str
) -> None:
    with pytest.raises((CopiesDiffer, ValueError)) as caught:
        check_commands(type_, calls)
    assert re.search(message, str(caught.value)), str(caught.value)


def test_use_of_files_is_found_whatever_directory_an_earlier_check_had(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other processes are reused, and may have started in a directory without the file."""

    @dataclass
    class Reader:
        text: str = ''

        @command
        def read(self) -> None:
            self.text = Path('only here.txt').read_text(encoding='utf-8')

    check_commands(Shop, [('buy', 'ann', 'tea')])
    (tmp_path / 'only here.txt').write_text('text', encoding='utf-8')
    monkeypatch.chdir(tmp_path)
    with pytest.raises(CopiesDiffer, match='It uses files in the current directory'):
        check_commands(Reader, ['read'])


READS_SETTINGS = """
import os
from dataclasses import dataclass
from pathlib import Path
from consensual import command

settings = [os.environ.get(name) for name in ('SHOP_DATABASE', 'SHOP_DEBUG', 'PORT')]
if settings != ['sqlite://', None, '81']:
    raise RuntimeError(settings)
Path('settings.toml').read_bytes()

@dataclass
class Counter:
    value: int = 0

    @command
    def add(self) -> None:
        self.value += 1
"""


def test_module_is_imported_in_the_environment_of_the_test_whatever_an_earlier_check_had(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv('SHOP_DEBUG', '1')
    check_commands(Shop, [('buy', 'ann', 'tea')])
    monkeypatch.delenv('SHOP_DEBUG')
    monkeypatch.setenv('SHOP_DATABASE', 'sqlite://')
    monkeypatch.setenv('PORT', '81')
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / 'settings.toml').touch()
    module = tmp_path / 'reads_settings.py'
    module.write_text(READS_SETTINGS, encoding='utf-8')
    os.utime(module, (0, 0))  # a newer file would restart the other processes
    try:
        check_commands(import_module(module.stem).Counter, ['add'])
    finally:
        sys.modules.pop(module.stem, None)


RATES = {'tea': 2}
table: Optional[dict[int, int]] = None


@cache
def rate(item: str) -> int:
    return RATES.get(item, 1)


def squares() -> dict[int, int]:
    global table  # noqa: PLW0603 - a value that is computed at its first use
    if table is None:
        table = {number: number**2 for number in range(100)}
    return table


class SoldOut(Exception):
    pass


@dataclass
class Shop:
    """Follows the rules, with constants, caches, output and exceptions."""

    left: dict[str, int] = field(default_factory=lambda: {'tea': 9, 'milk': 3})
    buyers: set[str] = field(default_factory=set)
    last: float = 0.0

    @command
    def buy(
        self, buyer: str, item: str, count: int = 1, *, tags: frozenset[str] = frozenset()
    ) -> int:
        if self.left.get(item, 0) < count:
            logging.getLogger(__name__).warning('sold out: %s', item)
            raise SoldOut(f'{item}, for {self.buyers}')
        self.left[item] -= count
        self.buyers |= {buyer, *tags}
        self.last = context().time
        print(buyer, 'buys', item)  # noqa: T201 - it never fails a command
        return rate(item) * squares()[count]

    @query
    def names(self) -> set[str]:
        return self.buyers

    @query
    def greeting(self) -> str:
        """A query can use what belongs to its node, because it changes nothing."""
        return f'{random.random()} {date.today()} {socket.gethostname()} {[*self.buyers]}'  # noqa: DTZ011


def test_class_that_follows_the_rules_passes() -> None:
    calls: list[Any] = [('buy', 'ann', 'tea', 2), ('buy', 'bob', 'milk'), ('buy', 'eve', 'milk', 9)]
    calls += [
        lambda shop: shop.buy('cid', 'tea', tags=frozenset({'new', 'local'})),
        ('names',),
        'greeting',
    ]
    check_commands(Shop, calls * 10)
    check_commands(lambda: Shop({'tea': 1}), calls)


def test_empty_list_of_calls_passes() -> None:
    check_commands(Shop, [])


@pytest.mark.parametrize('limit', [3, 4])
def test_class_can_be_defined_in_a_function(limit: int) -> None:
    """The other processes run its definition, and what that refers to, but not the test."""
    seen: list[str] = []

    @dataclass
    class Item:
        name: str

    class Base:
        def is_full(self, items: list[Item]) -> bool:
            return len(items) >= limit

    @dataclass
    class Local(Base):
        items: list[Item] = field(default_factory=list)

        @command
        def add(self, name: str) -> int:
            if not self.is_full(self.items):
                self.items.append(Item(name))
            return len(self.items)

        @command
        def remember(self, name: str) -> int:
            seen.append(name)
            return len(seen) % limit

    check_commands(Local, [('add', 'a')] * 5)
    with pytest.raises(CopiesDiffer, match='the variable seen outside of Local'):
        check_commands(Local, [('remember', 'a')])


def test_local_class_can_use_a_local_async_function() -> None:
    """Without it, both copies would raise `NameError` before the fault, and so be equal."""

    async def notify() -> None:
        pass

    class Local:
        @command
        def draw(self) -> float:
            notify().close()
            return random.random()

    with pytest.raises(CopiesDiffer, match='does not do the same on every node'):
        check_commands(Local, ['draw'])


def test_local_class_can_use_the_variables_of_a_pattern() -> None:
    match {'sizes': [1, 2, 3], 'step': 4}:
        case {'sizes': [first, *others], **rest}:

            class Local:
                @command
                def draw(self) -> float:
                    return len([first, others, rest]) * random.random()

    with pytest.raises(CopiesDiffer, match='does not do the same on every node'):
        check_commands(Local, ['draw'])


def test_local_class_that_needs_a_caught_exception_is_refused() -> None:
    try:
        int('tea')
    except ValueError as error:  # noqa: F841 - used by `explain`

        class Local:
            @command
            def explain(self) -> str:
                return str(error)  # noqa: F821 - called inside the `except` block

        with pytest.raises(ValueError, match=r"uses 'error' .* define the class outside"):
            check_commands(Local, ['explain'])


def test_variable_that_refers_back_to_the_class_is_not_sent_again_and_again() -> None:
    """From Python 3.14 on, each class with annotations has such a variable."""
    sent: list[object] = []

    class Counted:
        def __reduce__(self) -> tuple[type, tuple[()]]:
            sent.append(self)
            return int, ()

    class Local:
        def count(self) -> int:
            return len(known)

    known = [Counted(), Local]
    dumps(Local)
    assert len(sent) == 1


@pytest.mark.parametrize('initial', [3])
def test_class_that_needs_an_argument_of_its_function_is_refused(initial: int) -> None:
    @dataclass
    class Local:
        total: int = initial

        @command
        def add(self, amount: int) -> None:
            self.total += amount

    with pytest.raises(ValueError, match=r"uses 'initial' .* define the class outside"):
        check_commands(Local, [('add', 1)])


@dataclass
class Till:
    total: int = 0

    @command
    def add(self) -> None:
        self.total = self.totl + 1  # type: ignore[attr-defined]

    @command
    def plan(self) -> None:
        context().call_later(1, self.add)

    @query
    def read(self) -> int:
        return self.totl  # type: ignore[attr-defined, no-any-return]

    @command
    def reject(self) -> None:
        raise ValueError('too little')

    @command(raises=TypeError)
    def refuse(self) -> None:
        raise TypeError('no coins')


@pytest.mark.parametrize('name', ['add', 'plan', 'read'])
def test_typo_fails_the_check(name: str) -> None:
    with pytest.raises(AttributeError, match=r'(?s)totl.*declare the exception with raises='):
        check_commands(Till, ['reject', name])


def test_rejections_and_declared_exceptions_pass_the_check() -> None:
    check_commands(Till, ['reject', 'refuse'])


def test_wrong_calls_raise_at_once() -> None:
    with pytest.raises(AttributeError, match='sell'):
        check_commands(Shop, [('sell', 'tea')])
    with pytest.raises(ValueError, match='Expected `int`'):
        check_commands(Shop, [('buy', 'ann', 'tea', 'two')])
    with pytest.raises(TypeError, match='decorate its method'):
        check_commands(Shop, [('__repr__',)])


SCRIPT = """
from dataclasses import dataclass
from consensual import command
from consensual.testing import check_commands


@dataclass
class Names:
    first: str = ''

    @command
    def add(self, names: list[str]) -> None:
        self.first = [*{*names}][0]


def main():
    check_commands(Names, [('add', ['a'])])
    print('checked')
    check_commands(Names, [('add', ['a', 'b', 'c', 'd', 'e'])])


"""


@pytest.mark.more
@pytest.mark.parametrize('end', ['main()', "if __name__ == '__main__':\n    main()"])
def test_script_can_check_its_own_class(end: str, tmp_path: Path) -> None:
    """The other processes run it only up to the check."""
    (tmp_path / 'script.py').write_text(SCRIPT + end, encoding='utf-8')
    done = run_python('-W', 'error', 'script.py', folder=tmp_path)
    assert done.stdout == 'checked\n', done.stderr
    assert 'Does it use the order of a set?' in done.stderr.splitlines()[-1]


HIGH_PRECISION = """
import decimal, random
from consensual import command
from consensual.testing import check_commands

decimal.getcontext().prec = 50


class Ledger:
    @command
    def book(self) -> float:
        decimal.Decimal('1e30').quantize(decimal.Decimal('0.01'))  # raises with 28 digits
        return random.random()


check_commands(Ledger, ['book'])
"""


@pytest.mark.more
def test_commands_run_in_the_decimal_context_that_their_module_sets(tmp_path: Path) -> None:
    """In the default context, both copies would raise before the fault, and so be equal."""
    (tmp_path / 'script.py').write_text(HIGH_PRECISION, encoding='utf-8')
    assert 'let the caller generate' in run_python('script.py', folder=tmp_path).stderr


@pytest.mark.more
def test_module_can_be_run_by_its_name(tmp_path: Path) -> None:
    """With `python -m`, its relative imports work in the other processes, too."""
    (tmp_path / 'app').mkdir()
    (tmp_path / 'app' / 'amounts.py').write_text('Amount = int', encoding='utf-8')
    (tmp_path / 'app' / 'names.py').write_text(
        f'from .amounts import Amount{SCRIPT}main()', 'utf-8'
    )
    done = run_python('-W', 'error', '-m', 'app.names', folder=tmp_path)
    assert done.stdout == 'checked\n', done.stderr


@pytest.mark.more
def test_class_that_is_not_in_a_file_is_refused(tmp_path: Path) -> None:
    done = run_python('-W', 'error', '-c', f'{SCRIPT}main()', folder=tmp_path)
    assert 'ValueError: Names is not defined in a file' in done.stderr.splitlines()[-1]


@pytest.mark.more
def test_answer_that_was_not_read_is_discarded() -> None:
    """Example: Ctrl-C during a check, in a notebook."""
    host = Host(3)
    for _ in range(2):
        host.begin(Request(dumps(Shop), None, [Call('names', '{}', Context(1, 1, 0.0), True)]))
    host.begin(Request(dumps(Shop), None, []))
    assert host.end().steps == []


@pytest.mark.parametrize('parties', [1, 2])
def test_method_at_the_caller_can_ask_for_the_protocol_version(parties: int) -> None:
    check_commands(lambda: Barrier(parties), [('wait',)])


CLOCK_OF_32_BITS = """
import sys, time

def localtime(seconds=None, convert=time.localtime):
    if seconds is not None and seconds > sys.maxsize:
        raise OverflowError('timestamp out of range for platform time_t')
    return convert(seconds)

sys.maxsize, time.localtime = 2**31 - 1, localtime
"""
YEAR_AT_IMPORT = """
import time
from dataclasses import dataclass
from consensual import command
from consensual.testing import check_commands

YEAR = time.localtime().tm_year

@dataclass
class Footer:
    year: int = 0

    @command
    def set(self, year: int) -> None:
        self.year = year or time.localtime().tm_year

if __name__ == '__main__':
    check_commands(Footer, [('set', 2000)])
    print('checked')
    check_commands(Footer, [('set', 0)])
"""


@pytest.mark.more
def test_clock_of_the_other_host_differs_but_fits_into_32_bits(tmp_path: Path) -> None:
    """Only the other processes start with the script's folder in their path."""
    (tmp_path / 'sitecustomize.py').write_text(CLOCK_OF_32_BITS, encoding='utf-8')
    (tmp_path / 'script.py').write_text(YEAR_AT_IMPORT, encoding='utf-8')
    done = run_python('script.py', folder=tmp_path)
    assert done.stdout == 'checked\n', done.stderr
    assert 'let the caller pass the time' in done.stderr


EDITED = """
import os
from dataclasses import dataclass
from consensual import command

@dataclass
class Counter:
    value: int = 0

    @command
    def add(self) -> None:
        self.value += {amount}
"""


@pytest.mark.more
def test_module_that_was_edited_since_the_last_check_is_imported_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Example: a notebook that reloads its modules. All processes must get the new code."""
    monkeypatch.syspath_prepend(tmp_path)
    module = tmp_path / 'edited_counter.py'
    try:
        for amount in '1', '20':  # a process with the first amount would differ from the others
            module.write_text(EDITED.format(amount=amount), encoding='utf-8')
            check_commands(reload(import_module(module.stem)).Counter, ['add'])
        module.write_text(EDITED.format(amount='os.getpid()'), encoding='utf-8')
        with pytest.raises(CopiesDiffer):
            check_commands(reload(import_module(module.stem)).Counter, ['add'])
    finally:
        sys.modules.pop(module.stem, None)


FORWARDS = """
import sys

class Wrapper:
    def __init__(self, module):
        self._module = module

    def __getattr__(self, name):
        return getattr(self._module, name)

sys.modules[__name__] = Wrapper(sys.modules[__name__])
"""


@pytest.mark.more
def test_edit_of_a_module_that_replaces_itself_with_a_wrapper_is_noticed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    module = tmp_path / 'wrapped_counter.py'

    def check(amount: str) -> None:
        module.write_text(EDITED.format(amount=amount) + FORWARDS, encoding='utf-8')
        try:
            check_commands(import_module(module.stem).Counter, ['add'])
        finally:
            sys.modules.pop(module.stem, None)

    check('1')
    with pytest.raises(CopiesDiffer):
        check('os.getpid()')


LOADS_ON_DEMAND = """
import sys
from consensual.collections import Counter
from consensual.testing import check_commands

class Proxy:
    def __getattr__(self, name):
        if name == '__file__':
            print('loaded')
        raise AttributeError(name)

sys.modules['optional_backend'] = Proxy()
check_commands(Counter, [('add', 1)])
print('checked')
"""


@pytest.mark.more
def test_first_check_does_not_ask_a_proxy_for_the_file_of_its_module() -> None:
    assert run_python('-c', LOADS_ON_DEMAND).stdout == 'checked\n'


@pytest.mark.skipif(not hasattr(os, 'fork'), reason='without fork(), no process serves two checks')
def test_check_looks_once_at_the_file_of_each_module() -> None:
    """An application has thousands of modules, and the plugin makes a check for each test."""
    check_commands(Shop, [('buy', 'ann', 'tea')])
    with mock.patch('os.stat', wraps=os.stat) as stat:
        check_commands(Shop, [('buy', 'ann', 'tea')])
    unrelated = sys.modules[run_python.__module__].__file__
    assert stat.call_args_list.count(mock.call(unrelated)) == 1


def test_check_loads_no_lazy_module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / 'optional_backend.py'
    path.write_text('import a_package_that_is_not_installed', encoding='utf-8')
    specification = spec_from_file_location(path.stem, path)
    module = module_from_spec(specification)
    LazyLoader(specification.loader).exec_module(module)
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, path.stem, module)
        for _ in range(2):  # the first check of a program does not look at files
            check_commands(Shop, [('buy', 'ann', 'tea')])


def test_file_of_a_module_may_be_a_path(monkeypatch: pytest.MonkeyPatch) -> None:
    """`runpy.run_path` makes such a module on Python 3.11."""
    module = ModuleType('script')
    module.__file__ = Path(__file__)
    monkeypatch.setitem(sys.modules, 'script', module)
    for _ in range(2):  # the first check of a program does not look at files
        check_commands(Shop, [('buy', 'ann', 'tea')])

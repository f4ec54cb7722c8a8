"""Import paths of earlier releases still work; see `consensual._compat`."""

import pickle
from importlib import import_module
from importlib.util import find_spec

import pytest

from consensual._compat import MOVED


@pytest.mark.parametrize('path', MOVED)
def test_old_module_has_the_present_objects(path: str) -> None:
    """Without a warning, which is an error here, as in the tests of many applications."""
    expected = {
        name: getattr(import_module(home), name)
        for home, names in MOVED[path].items()
        for name in names.split()
    }
    module = import_module(path)
    assert {name: getattr(module, name) for name in module.__all__} == expected
    assert not hasattr(module, 'colour')


@pytest.mark.parametrize('path', MOVED)
def test_old_module_is_found_like_any_other(path: str) -> None:
    package, _, name = path.rpartition('.')
    assert getattr(import_module(package), name) is import_module(path)
    assert find_spec(path) is not None


def test_pickle_with_an_old_path_can_be_loaded() -> None:
    found = pickle.loads(b'cconsensual.raft.driver.ports\nContext\n.')  # noqa: S301
    assert found is import_module('consensual.raft').Context


def test_machine_is_told_that_its_hook_for_upgrades_is_not_called() -> None:
    with pytest.warns(FutureWarning, match=r'Shop\.use'):

        class Shop(import_module('consensual.raft.driver.ports').Upgradable): ...

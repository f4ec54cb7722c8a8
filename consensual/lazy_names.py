"""`load_lazily`: lets a package import each of its public names when that name is first used."""

import sys
from collections.abc import Callable, Mapping
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from consensual.old_names import find_renamed


def load_lazily(
    package: str, modules: Mapping[str, str]
) -> tuple[Callable[[str], Any], Callable[[], list[str]]]:
    """Return the functions `__getattr__` and `__dir__` of a package (PEP 562).

    A program then loads only what it uses. For example, a client does not load the code of a node.
    `__getattr__` also finds submodules, and the names of earlier releases; see `old_names`.

    modules: maps each public name to the module that defines it. If that module has no attribute
        with this name, the name stands for the module itself.
    """

    def get_name(name: str) -> Any:
        if name not in modules:
            if _is_submodule(package, name):
                return import_module(f'{package}.{name}')
            return find_renamed(package, name)
        module = import_module(modules[name])
        value = getattr(module, name, module)
        setattr(sys.modules[package], name, value)  # the next use does not call this function
        return value

    def list_names() -> list[str]:
        return sorted({*vars(sys.modules[package]), *modules})

    return get_name, list_names


def _is_submodule(package: str, name: str) -> bool:
    is_public = name.isidentifier() and not name.startswith('_')
    is_package = '__path__' in vars(sys.modules[package])
    return is_public and is_package and find_spec(f'{package}.{name}') is not None

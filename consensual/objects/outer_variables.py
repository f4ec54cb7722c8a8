"""Finds the variables outside of a replicated object that its methods use.

They are not in a snapshot. So after a restart, a command can do something else than on the other
nodes. Example: `self.settings = DEFAULTS` puts the same dict into the state and into a variable of
the module. A later command changes both of them, but after a restart only the one in the state.

In that case, the replicated object gets no snapshots. A node that starts then applies all commands
again, from the beginning, so its variables get the same values as those of the other nodes.
"""

import ast
import builtins
import dis
import inspect
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum, EnumType
from functools import cache
from textwrap import dedent
from types import CodeType, FunctionType, ModuleType
from typing import Any

import msgspec

from consensual.objects.methods import has_methods
from consensual.objects.nested_calls import names_in
from consensual.objects.normal_form import SCALARS
from consensual.remote_object import MARK


class OuterVariables:
    """The variables that the methods of a class use.

    iterator: a text such as 'Shop.add() uses the iterator ids' if a command uses an outer iterator,
        like `itertools.count()`; otherwise ''.
    identity: the name of a method that compares objects by `is`; '' without one.
    """

    def __init__(self, type_: type) -> None:
        self._type = type_
        self._functions = [*_functions_of(type_)]
        self.iterator = next(self._find_iterators(), '')
        self.identity = next(
            (each.__qualname__ for each, _ in self._functions if _compares_identity(each)), ''
        )

    def find_objects(self) -> dict[int, str]:
        """Return, for the id of each container or record in a variable, the variable's name."""
        found: dict[int, str] = {}
        for function, _ in self._functions:
            for name, value in _variables_of(function, self._type):
                _add_objects(value, name, found)
        return found

    def _find_iterators(self) -> Iterator[str]:
        for function, is_command in self._functions:
            for name, value in _variables_of(function, self._type) if is_command else ():
                if _is_iterator(value):
                    yield f'{function.__qualname__}() uses the iterator {name}'
                for field in _fields_of(value) if issubclass(type(value), type) else ():
                    if _is_iterator(getattr(field.default_factory, '__self__', None)):
                        yield (
                            f'{function.__qualname__}() uses the iterator in the default of '
                            f'{name}.{field.name}'
                        )


@cache
def find_outer(type_: Any) -> OuterVariables:
    """Return the `OuterVariables` of a class."""
    return OuterVariables(type_)


def _is_iterator(value: Any) -> bool:
    """Return whether this is an iterator of Python itself, such as `count()` or a generator.

    Looks only at the type: web frameworks have proxy objects that seem to have every attribute, but
    raise an error outside of a request.
    """
    kind = type(value)
    return kind.__module__ in ('itertools', 'builtins') and hasattr(kind, '__next__')


def _functions_of(type_: type) -> Iterator[tuple[Any, bool]]:
    """Yield the functions of a class, and whether each is a command."""
    for base in type_.__mro__:
        for value in vars(base).values():
            marked = getattr(value, MARK, None)
            function = value if marked is None else marked.function
            # From Python 3.13 on, each dataclass has `__replace__`, which compares by `is`.
            if isinstance(function, FunctionType) and function.__module__ != 'dataclasses':
                yield function, marked is not None and marked.is_command


def _variables_of(function: Any, type_: type) -> Iterator[tuple[str, Any]]:
    """Yield the names and values of the variables and class attributes that a function uses."""
    code = function.__code__
    for name in _loaded_globals(code) & function.__globals__.keys():
        yield name, function.__globals__[name]
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned yet
            yield name, cell.cell_contents
    for default in (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()):
        yield f'a default argument of {function.__qualname__}()', default
    for base in type_.__mro__:
        for name in names_in(code) & vars(base).keys():
            yield f'{base.__name__}.{name}', vars(base)[name]


def _loaded_globals(code: CodeType) -> set[str]:
    names = {each.argval for each in dis.get_instructions(code) if each.opname == 'LOAD_GLOBAL'}
    inner = (_loaded_globals(each) for each in code.co_consts if isinstance(each, CodeType))
    return names.union(*inner)


def _fields_of(type_: type) -> tuple[Any, ...]:
    if issubclass(type_, msgspec.Struct):
        return msgspec.structs.fields(type_)
    return (*getattr(type_, '__dataclass_fields__', {}).values(),)


def _add_objects(value: Any, name: str, found: dict[int, str]) -> None:
    """Add the id of a container or record to `found`, and the ids of those nested in it."""
    kind = type(value)  # not `isinstance`, because of proxies; see `_is_iterator`
    if issubclass(kind, dict):
        parts = [*value.values()]
    elif issubclass(kind, list | tuple | set | frozenset):
        parts = [*value]
    elif not (fields := _fields_of(kind)) or has_methods(value):
        return  # not a record, or a replicated object itself
    else:
        parts = [getattr(value, field.name, None) for field in fields]
    if id(value) not in found:
        found[id(value)] = name
        if not SCALARS.issuperset(map(type, parts)):  # quick for long tables
            for part in parts:
                _add_objects(part, name, found)


def _compares_identity(function: Any) -> bool:
    """Return whether a function compares two objects by `is`, and not only with None or an enum."""
    if not any(each.opname == 'IS_OP' for each in _instructions(function.__code__)):
        return False
    try:
        tree = ast.parse(dedent(inspect.getsource(function)))
    except (OSError, SyntaxError):
        return False
    for node in ast.walk(tree):
        if isinstance(node, ast.Compare):
            operands = [node.left, *node.comparators]
            for operator, *pair in zip(node.ops, operands, operands[1:], strict=False):
                if isinstance(operator, ast.Is | ast.IsNot) and not any(
                    _is_unique(each, function) for each in pair
                ):
                    return True
    return False


def _instructions(code: CodeType) -> Iterator[dis.Instruction]:
    yield from dis.get_instructions(code)
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _instructions(each)


def _is_unique(node: ast.expr, function: Any) -> bool:
    """Return whether an expression has a value that is the same object in each copy of a state."""
    match node:
        case ast.Constant() | ast.Call(func=ast.Name('type')):
            return True
        case ast.Name(name) | ast.Attribute(ast.Name(name)):
            value = {**vars(builtins), **function.__globals__}.get(name)
            if isinstance(node, ast.Attribute):
                is_known = issubclass(type(value), ModuleType | EnumType)
                value = getattr(value, node.attr, None) if is_known else None
            return issubclass(type(value), type | Enum | FunctionType | ModuleType)
    return False

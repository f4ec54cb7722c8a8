"""`mentions_set`: tells whether a state machine may use a set, and so needs further hash seeds.

The search reads the source, because the bytecode of a set differs between versions of Python. It
looks only at the real type of each value: even `isinstance` would evaluate a lazy proxy.
"""

import ast
import gc
import linecache
import re
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import suppress
from functools import cache, cached_property, partial
from inspect import get_annotations
from types import CellType, FunctionType, MethodType, ModuleType
from typing import Any, get_args, get_origin

from consensual.testing.determinism.hidden_state import is_of_user, names_in

MAX_ITEMS = 1000
"""Only so many items of each container are searched, because a table can have millions."""

CONTAINERS = dict, list, tuple, deque, CellType
CACHE = type(cache(id))
WRAPPERS = MethodType, classmethod, staticmethod, property, cached_property, partial, CACHE


def mentions_set(objects: Iterable[object]) -> bool:
    """Return whether the data, the annotations or the code of the user's objects have a set."""
    waiting: deque[Any] = deque(objects)
    seen: dict[int, object] = {}  # keeps the values alive, so that no id is used again
    while waiting:
        value = waiting.popleft()
        if id(value) in seen:
            continue
        seen[id(value)] = value
        with suppress(Exception):  # such as an annotation that only type checkers can resolve
            if _has_set(value):
                return True
            waiting.extend(_references_of(value))
    return False


def _has_set(value: Any) -> bool:
    """Return whether a value is a set, a class of sets, or a function that mentions one."""
    if type(value) is FunctionType:
        code = value.__code__
        return is_of_user(value) and code.co_firstlineno in _functions_with_sets(code.co_filename)
    return issubclass(value if issubclass(type(value), type) else type(value), AbstractSet)


def _references_of(value: Any) -> Iterator[object]:
    """Yield what the user's code can reach through a value."""
    kind = type(value)
    if issubclass(kind, CONTAINERS + WRAPPERS):
        yield from gc.get_referents(value)[:MAX_ITEMS]
    if kind is FunctionType:
        yield vars(value).get('__wrapped__')  # such as the function of a command
        if is_of_user(value):
            yield value.__defaults__, value.__kwdefaults__, value.__closure__
            yield from _look_up(names_in(value.__code__), value.__globals__)
            yield from _references_of_annotations(value, value.__globals__)
    elif issubclass(kind, type):
        if is_of_user(value):
            yield from _references_of_class(value)
    elif kind.__module__ in ('typing', 'types', 'collections.abc'):  # an annotation
        yield get_origin(value), get_args(value)
        yield getattr(value, '__value__', None), getattr(value, '__supertype__', None)  # aliases
    elif is_of_user(kind):
        yield kind
        yield object.__getattribute__(value, '__dict__')


def _references_of_class(cls: type) -> Iterator[object]:
    attributes = vars(cls)
    yield cls.__bases__, attributes.get('__orig_bases__')
    yield [each.default_factory for each in attributes.get('__dataclass_fields__', {}).values()]
    # Pydantic, `ABC` and `TypedDict` keep sets of their own in special attributes.
    yield [each for name, each in attributes.items() if not name.startswith('__') or callable(each)]
    yield from _references_of_annotations(cls, vars(sys.modules[cls.__module__]))


def _references_of_annotations(owner: Any, namespace: dict[str, Any]) -> Iterator[object]:
    # First use the text, because evaluation skips nested strings, and fails at one unknown name.
    text = repr([*get_annotations(owner).values()])
    if re.search(r'\b(frozen)?set\[', text):
        yield set
    yield from _look_up({*re.findall(r'\w+', text)}, namespace)
    yield get_annotations(owner, eval_str=True)


def _look_up(names: set[str], namespace: dict[str, Any]) -> Iterator[object]:
    """Yield what the names mean in a namespace, and in the user's modules that they lead to."""
    values = [namespace[name] for name in names & namespace.keys()]
    values += [sys.modules[name] for name in names & sys.modules.keys()]  # imports in a function
    modules = set()
    for value in values:
        if type(value) is not ModuleType:
            yield value
            continue
        contents = vars(value)
        is_namespace_package = '__path__' in contents and contents.get('__file__') is None
        if value not in modules and (is_namespace_package or is_of_user(value)):
            modules.add(value)
            values += [contents[name] for name in names & contents.keys()]


@cache
def _functions_with_sets(path: str) -> set[int]:
    """Return the first lines of a file's functions that mention a set, including decorators."""
    if path.startswith('<'):  # generated, as by attrs
        return set()
    try:
        tree = ast.parse(''.join(linecache.getlines(path)))
    except SyntaxError:  # the functions were generated from something else, such as a template
        return set()
    return {
        min(each.lineno for each in (node, *getattr(node, 'decorator_list', ())))
        for node in ast.walk(tree)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda)
        and any(map(_is_set, ast.walk(node)))
    }


def _is_set(node: ast.AST) -> bool:
    match node:
        case ast.Set() | ast.SetComp() | ast.Name('set' | 'frozenset'):
            return True
        case ast.BinOp() | ast.Assign() | ast.AnnAssign() | ast.NamedExpr() | ast.Tuple():
            # `a.keys() - b` is a set, and a view in a variable may become such an operand.
            return any(map(_is_dict_view, ast.iter_child_nodes(node)))
    return False


def _is_dict_view(node: ast.AST) -> bool:
    match node:
        case ast.Call(func=ast.Attribute(attr='keys' | 'items'), args=[]):
            return True
    return False

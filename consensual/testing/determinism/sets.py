"""`mentions_set`: tells whether a state machine may use a set, and so needs further hash seeds.

The search runs none of the user's code. It reads annotations in the source, because evaluating one
can import a module or create a class. It looks only at the real type of each value: even
`isinstance` would evaluate a lazy proxy. It also reads functions in the source, because the
bytecode of a set differs between versions of Python.
"""

import ast
import gc
import linecache
import sys
import typing
from collections import deque
from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import suppress
from functools import cache, cached_property, partial
from heapq import heappop, heappush
from types import CellType, FunctionType, GetSetDescriptorType, MethodType, ModuleType
from typing import Any, NewType, get_args, get_origin

from consensual.testing.determinism.hidden_state import is_of_user, names_in

MAX_ITEMS = 1000
"""Only so many items of each container are searched, because a table can have millions."""

MAX_TOTAL_ITEMS = 20_000
"""The same limit for all containers together, because tables can be nested."""

CONTAINERS = dict, list, tuple, deque
CACHE = type(cache(id))
WRAPPERS = (
    CellType,
    MethodType,
    classmethod,
    staticmethod,
    property,
    cached_property,
    partial,
    CACHE,
)
TYPING_MODULES = 'typing', 'types', 'collections.abc'

# The value of a `type` statement, and its syntax. Python 3.11 has neither.
ALIAS = getattr(typing, 'TypeAliasType', None)
ALIAS_NODE: Any = getattr(ast, 'TypeAlias', ())


def mentions_set(objects: Iterable[object]) -> bool:
    """Return whether the data, the annotations or the code of the user's objects have a set."""
    waiting: deque[Any] = deque(objects)
    seen: dict[int, object] = {}  # keeps the values alive, so that no id is used again
    # A heap with the smallest container first, so that a table cannot use up the limit before it.
    unopened: list[tuple[int, int, list[object]]] = []
    item_count = 0
    while waiting or (unopened and item_count < MAX_TOTAL_ITEMS):
        if not waiting:
            size, _, items = heappop(unopened)
            item_count += size
            waiting.extend(items)
            continue
        value = waiting.popleft()
        if id(value) in seen:
            continue
        seen[id(value)] = value
        if issubclass(type(value), CONTAINERS):
            items = gc.get_referents(value)[:MAX_ITEMS]
            heappush(unopened, (len(items), len(seen), items))
        with suppress(Exception):  # such as a class whose module is not in `sys.modules`
            if _has_set(value):
                return True
            waiting.extend(_references_of(value))
    return False


def _has_set(value: Any) -> bool:
    """Return whether a value is a set, a class of sets, or a function that mentions one."""
    if type(value) is FunctionType:
        return is_of_user(value) and _code_has_set(*_locate(value))
    return issubclass(value if issubclass(type(value), type) else type(value), AbstractSet)


def _references_of(value: Any) -> Iterator[object]:
    """Yield what the user's code can reach through a value, apart from a container's items."""
    kind = type(value)
    if issubclass(kind, WRAPPERS):
        yield from gc.get_referents(value)
    if kind is FunctionType:
        yield vars(value).get('__wrapped__')  # such as the function of a command
        if is_of_user(value):
            yield from _references_of_function(value)
    elif issubclass(kind, type):
        if is_of_user(value):
            yield from _references_of_class(value)
    elif kind is ALIAS:
        yield from _references_of_annotations(value, vars(sys.modules[value.__module__]))
    elif kind is NewType:
        yield value.__supertype__
    elif kind.__module__ in TYPING_MODULES:  # such as `list[Order]`
        yield from (get_origin(value), *get_args(value))
    elif is_of_user(kind):
        yield from (kind, _attributes_of(value))


def _attributes_of(instance: object) -> object:
    """Return the `__dict__` of an instance; None if it has none, or if that is a property."""
    for cls in type(instance).__mro__:
        if (descriptor := vars(cls).get('__dict__')) is not None:
            return (
                descriptor.__get__(instance) if type(descriptor) is GetSetDescriptorType else None
            )
    return None


def _references_of_function(function: Any) -> Iterator[object]:
    code = function.__code__
    cells = dict(zip(code.co_freevars, function.__closure__ or (), strict=True))
    cells.pop('__classdict__', None)  # `_references_of_class` chooses among these attributes
    yield from (function.__defaults__, function.__kwdefaults__, *cells.values())
    yield from _look_up(names_in(code), function.__globals__)
    yield from _references_of_annotations(function, function.__globals__)
    # Only these lead to local classes. Since Python 3.14, reading `__annotations__` evaluates them.
    yield function.__annotate__ if sys.version_info >= (3, 14) else function.__annotations__


def _references_of_class(cls: type) -> Iterator[object]:
    attributes = vars(cls)
    yield from (*cls.__bases__, *attributes.get('__orig_bases__', ()))
    yield attributes.get('__annotations__')  # also of a class that a function has generated
    yield from (it.default_factory for it in attributes.get('__dataclass_fields__', {}).values())
    # Pydantic, `ABC` and `TypedDict` keep sets of their own in special attributes.
    yield from (it for name, it in attributes.items() if not name.startswith('__') or callable(it))
    yield from _references_of_annotations(cls, vars(sys.modules[cls.__module__]))


def _references_of_annotations(owner: Any, namespace: dict[str, Any]) -> Iterator[object]:
    """Yield what the names in the annotations of a function, a class or an alias mean."""
    names = _annotated_names(*_locate(owner))
    if names & {'set', 'frozenset'}:
        yield set
    yield from _look_up(names, namespace)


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
        has_types = contents.get('__name__') in (*TYPING_MODULES, 'collections')
        if value not in modules and (is_namespace_package or has_types or is_of_user(value)):
            modules.add(value)
            values += [contents[name] for name in names & contents.keys()]


def _locate(value: Any) -> tuple[str, int | str]:
    """Return the file of a function, a class or an alias, and its key in `_definitions_in`."""
    if type(value) is FunctionType:
        return value.__code__.co_filename, value.__code__.co_firstlineno
    return vars(sys.modules[value.__module__])['__file__'], value.__name__


@cache
def _code_has_set(path: str, key: int | str) -> bool:
    definitions = _definitions_in(path).get(key, [])
    return any(_is_set(node) for each in definitions for node in ast.walk(each))


@cache
def _annotated_names(path: str, key: int | str) -> set[str]:
    return {
        name
        for definition in _definitions_in(path).get(key, [])
        for annotation in _annotations_of(definition)
        for name in _names_in_annotation(annotation)
    }


@cache
def _definitions_in(path: str) -> dict[int | str, list[ast.AST]]:
    """Return a file's classes and aliases by name, and its functions by their first line."""
    if path.startswith('<'):  # generated, as by attrs
        return {}
    try:
        tree = ast.parse(''.join(linecache.getlines(path)))
    except SyntaxError:  # the functions were generated from something else, such as a template
        return {}
    definitions: dict[int | str, list[ast.AST]] = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            first_line = min(each.lineno for each in (node, *getattr(node, 'decorator_list', ())))
            definitions.setdefault(first_line, []).append(node)
        elif isinstance(node, ast.ClassDef):
            definitions.setdefault(node.name, []).append(node)
        elif isinstance(node, ALIAS_NODE):
            definitions.setdefault(node.name.id, []).append(node)
    return definitions


def _annotations_of(definition: ast.AST) -> list[ast.AST | None]:
    if isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef):
        arguments = [each for each in ast.walk(definition.args) if isinstance(each, ast.arg)]
        return [definition.returns, *(each.annotation for each in arguments)]
    if isinstance(definition, ast.ClassDef):
        return [each.annotation for each in definition.body if isinstance(each, ast.AnnAssign)]
    return [definition.value] if isinstance(definition, ALIAS_NODE) else []


def _names_in_annotation(node: ast.AST | None) -> Iterator[str]:
    match node:
        case None | ast.Subscript(ast.Name('Literal') | ast.Attribute(attr='Literal')):
            return
        case ast.Call():  # in `Field(title='admins')`, a string is no quoted type
            yield from (each.id for each in ast.walk(node) if isinstance(each, ast.Name))
            yield from (each.attr for each in ast.walk(node) if isinstance(each, ast.Attribute))
            return
        case ast.Constant(str(text)):
            with suppress(SyntaxError):
                yield from _names_in_annotation(ast.parse(text.strip(), mode='eval'))
        case ast.Name(name) | ast.Attribute(attr=name):
            yield name
    for child in ast.iter_child_nodes(node):
        yield from _names_in_annotation(child)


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

"""Finds the methods of an object that one of its commands or queries calls."""

import ast
import inspect
from collections.abc import Callable, Iterator
from textwrap import dedent
from types import CodeType
from typing import Any


def nested_calls(function: Callable[..., Any], type_: type) -> Iterator[tuple[str, object]]:
    """Yield the calls that `function` makes on its own object, as pairs like ('self.add', add).

    It finds `self.add(…)`, `super().add(…)`, `super(Child, self).add(…)` and `Base.add(self, …)`,
    but no other forms, no calls in further methods, and nothing without source code.

    type_: the class of the object.
    """
    try:
        tree = ast.parse(dedent(inspect.getsource(function)))
    except (OSError, SyntaxError):
        return
    self_name = next(iter(inspect.signature(function).parameters), '')
    classes = {each.__name__: each for each in type_.__mro__}
    names = names_in(function.__code__)
    for node in _walk(tree.body[0]):
        match node:
            case ast.Call(func=ast.Attribute(value=ast.Name(id=name), attr=called) as text):
                owners = type_.__mro__ if name == self_name else classes.get(name, object).__mro__
            case ast.Call(func=ast.Attribute(ast.Call(func=ast.Name('super')), called) as text):
                owners = type_.__mro__[1:]
            case _:
                continue
        # The file may have changed since it was imported. So compare the name with the real code.
        if called in names:
            found = (vars(owner)[called] for owner in owners if called in vars(owner))
            yield ast.unparse(text), next(found, None)


def _walk(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes of a function, except those of inner functions, which may run later."""
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            yield child
            yield from _walk(child)


def names_in(code: CodeType) -> set[str]:
    """Return the names of all attributes and globals that the code uses, also in nested code."""
    inner = (names_in(each) for each in code.co_consts if isinstance(each, CodeType))
    return set(code.co_names).union(*inner)

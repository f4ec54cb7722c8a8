"""`mentions_set`: tells whether a state machine may use a set, and so needs further hash seeds.

This reads the source, because the bytecode of a set differs between versions of Python.
"""

import ast
import linecache
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from functools import cache

from consensual.testing.determinism.hidden_state import HiddenState


def mentions_set(objects: Iterable[object]) -> bool:
    """Return whether the data, the annotations or the code of the user's objects have a set."""
    scan = HiddenState(objects)
    if any(issubclass(type_, AbstractSet) for type_ in scan.types):
        return True
    return any(code.co_firstlineno in _functions_with_sets(code.co_filename) for code in scan.code)


@cache
def _functions_with_sets(path: str) -> set[int]:
    """Return the first lines of a file's functions that mention a set, including decorators."""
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

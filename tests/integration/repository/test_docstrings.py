"""Public docstrings name the parameters, the units and the errors.

Ruff checks that there is a docstring, and its form.
"""

import ast
import inspect
import re
import textwrap
from collections.abc import Iterator
from importlib import import_module
from types import FunctionType

MODULES = 'raft', 'http', 'machines', 'storage', 'testing'
PRODUCTION = 'raft', 'http', 'machines', 'storage'
"""Packages that run in production. Their docstrings must also name parameters and units."""

REFERENCE = re.compile(r'\b[Ss]ee\s+`|`from_url`')
"""Found in docstrings that refer to another one. They need not repeat its text."""

Documented = tuple[str, FunctionType, str]
"""The name of a function, the function, and its documentation."""


def documented_functions(modules: tuple[str, ...]) -> Iterator[Documented]:
    """Yield the public functions and methods.

    The documentation of a method includes the docstring of its class.
    """
    for module_name in modules:
        module = import_module(f'consensual.{module_name}')
        for name in module.__all__:
            found = getattr(module, name)
            if inspect.isfunction(found):
                yield f'{module_name}.{name}', found, inspect.getdoc(found) or ''
            elif inspect.isclass(found) and found.__module__.startswith('consensual.'):
                for key, method, text in methods(found):
                    yield f'{module_name}.{name}.{key}', method, text


def methods(kind: type[object]) -> Iterator[Documented]:
    """Yield the public methods of a class, without inherited ones."""
    is_protocol = getattr(kind, '_is_protocol', False)
    for key, value in vars(kind).items():
        method = getattr(value, 'fget', None) or getattr(value, '__func__', value)
        is_public = not key.startswith('_') or (key == '__init__' and not is_protocol)
        if inspect.isfunction(method) and is_public:
            yield key, method, f'{kind.__doc__}\n{method.__doc__}'


def parameters(function: FunctionType) -> list[str]:
    """Return the names of the public parameters."""
    names = inspect.signature(function).parameters
    return [name for name in names if name not in ('self', 'cls') and not name.startswith('_')]


def raised_errors(function: FunctionType) -> set[str]:
    """Return the names of the errors that the function itself raises."""
    if function.__code__.co_filename.startswith('<'):  # a generated method of a dataclass
        return set()
    tree = ast.parse(textwrap.dedent(inspect.getsource(function)))
    causes = [node.exc for node in ast.walk(tree) if isinstance(node, ast.Raise)]
    called = [cause.func if isinstance(cause, ast.Call) else cause for cause in causes]
    return {name.id for name in called if isinstance(name, ast.Name) and name.id[0].isupper()}


def has_reference(function: FunctionType, text: str) -> bool:
    """Return whether the docstring, or for `__init__` the one of its class, refers to another."""
    return REFERENCE.search(function.__doc__ or text) is not None


def has_word(text: str, word: str) -> bool:
    """Return whether a text contains a word."""
    return re.search(rf'\b{word}\b', text) is not None


def test_docstring_names_the_errors() -> None:
    missing = [
        f'{name}: {error}'
        for name, function, text in documented_functions(MODULES)
        for error in sorted(raised_errors(function))
        if not has_word(text, error) and not has_reference(function, text)
    ]
    assert missing == []


def test_docstring_names_the_parameters() -> None:
    """A single parameter needs no name: the sentence is about it."""
    missing = [
        f'{name}: {parameter}'
        for name, function, text in documented_functions(PRODUCTION)
        for parameter in parameters(function)
        if len(parameters(function)) > 1
        and not has_word(text, parameter)
        and not has_reference(function, text)
    ]
    assert missing == []


def test_docstring_gives_the_unit_of_a_timeout() -> None:
    missing = [
        name
        for name, function, text in documented_functions(PRODUCTION)
        if any('timeout' in parameter for parameter in parameters(function))
        and not has_word(text, 'seconds')
        and not has_reference(function, text)
    ]
    assert missing == []


def test_checks_of_docstrings_find_functions_parameters_and_errors() -> None:
    """Without this, the tests above could pass because they check nothing."""
    found = {name: function for name, function, _ in documented_functions(MODULES)}
    assert len(found) > 200
    assert parameters(found['raft.Node.execute']) == ['action', 'parameters', 'timeout']
    assert raised_errors(found['raft.Node.query']) == {'UnknownQuery', 'InvalidParameters'}

"""The public names, parameters, defaults and options of a release, and what another one lacks.

As a program, this prints them for the package that it can import. Its arguments are the paths of
the public names. `test_surface` runs it with the code of the last release, and with the present.
"""

import argparse
import dataclasses
import enum
import inspect
import json
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, get_overloads
from unittest.mock import patch

import consensual.cli
from consensual.cli.config import Config

Surface = dict[str, str]
"""Facts that applications rely on. Example: `{'consensual.Cluster(timeout) default': '10.0'}`."""

Facts = Iterator[tuple[str, str]]

EXISTS, REQUIRED = 'exists', 'required'
SPECIAL = re.compile(r'__(a?(enter|exit|iter|next)|await|call|len|getitem|contains)__')


def find_public_paths(checkout: Path) -> list[str]:
    """Return what the reference shows, the packages of that, and what the manual imports."""
    files = (
        checkout / 'README.md',
        *checkout.glob('docs/*/*.md'),
        *checkout.glob('examples/**/*.py'),
    )
    text = '\n'.join(file.read_text(encoding='utf-8') for file in files)
    shown = re.findall(r'^::: (\S+)', text, re.MULTILINE)
    paths = {'consensual', *shown, *('.'.join(path.split('.')[:2]) for path in shown)}
    for module, names in re.findall(r'from (consensual[\w.]*) import (\([^)]*|[\w, ]+)', text):
        paths |= {f'{module}.{name}' for name in re.findall(r'(\w+)(?: as \w+)?', names)}
    return sorted(paths)


def find_differences(old: Surface, new: Surface) -> dict[str, str]:
    """Return what can break an application of `old`. An addition can if it must be passed."""
    found = {
        fact: f'{value} -> {new.get(fact, "gone")}'
        for fact, value in old.items()
        if value not in (REQUIRED, new.get(fact))
    }
    for fact in new.keys() - old.keys():
        if new[fact] == REQUIRED and fact.partition('(')[0] in old:
            found[fact] = 'new, and required'
    return found


def _describe(path: str, item: Any) -> Facts:
    yield path, EXISTS
    if isinstance(item, enum.Enum):
        yield f'{path} value', repr(item.value)
    elif inspect.isclass(item):
        yield from _describe_class(path, item)
    elif inspect.isfunction(item) or inspect.ismethod(item):
        for form in get_overloads(item):  # the function itself may take only *args and **kwargs
            yield from (it for it in _describe_parameters(path, form) if it[1] != REQUIRED)
        yield from _describe_parameters(path, item)
        if inspect.iscoroutinefunction(item):
            yield f'{path} async', EXISTS


def _describe_module(path: str, module: Any) -> Facts:
    own = [name for name, it in vars(module).items() if getattr(it, '__module__', '') == path]
    for name in getattr(module, '__all__', own):
        if not name.startswith('_'):
            yield from _describe(f'{path}.{name}', getattr(module, name))


def _describe_class(path: str, kind: type) -> Facts:
    yield from _describe_parameters(path, kind)
    for base in kind.__mro__:
        if issubclass(base, BaseException):
            yield f'{path} is caught as {base.__name__}', EXISTS
        if not base.__module__.startswith('consensual'):
            continue
        for name in (*vars(base), *inspect.get_annotations(base), *_assigned_by(base.__init__)):
            member = getattr(kind, name, None)
            if SPECIAL.fullmatch(name):  # Python chooses the arguments
                yield f'{path}.{name}', EXISTS
            elif not name.startswith(('_', 'test_')):  # the conformance suites have tests
                yield from _describe(f'{path}.{name}', None if inspect.isclass(member) else member)
    for field in dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ():
        if field.init and field.default_factory is not dataclasses.MISSING:
            yield f'{path}({field.name}) default', _show(field.default_factory())


def _assigned_by(constructor: Any) -> list[str]:
    try:
        return re.findall(r'\bself\.(\w+)(?=.* = )', inspect.getsource(constructor))
    except (OSError, TypeError):  # it is generated, or built in
        return []


def _describe_parameters(path: str, function: Any) -> Facts:
    try:
        parameters = inspect.signature(function).parameters.values()
    except ValueError:  # the constructor of a built-in class
        return
    for position, it in enumerate(each for each in parameters if each.name != 'self'):
        if it.kind in (it.VAR_POSITIONAL, it.VAR_KEYWORD):
            yield f'{path}({it.kind.description})', EXISTS
            continue
        name = f'{path}({position if it.kind is it.POSITIONAL_ONLY else it.name})'
        yield name, EXISTS
        yield f'{name} default', REQUIRED if it.default is it.empty else _show(it.default)
        if it.kind is not it.KEYWORD_ONLY:
            yield f'{name} position', str(position)


def _describe_command(path: str, parser: argparse.ArgumentParser) -> Facts:
    yield path, EXISTS
    for action in parser._actions:  # noqa: SLF001 - argparse has no public list
        if action.nargs == argparse.PARSER:
            for name, inner in action.choices.items():
                yield from _describe_command(f'{path} {name}', inner)
            continue
        for option in action.option_strings or [action.dest]:
            name = f'{path}({option})'
            yield name, f'nargs={action.nargs}'
            yield f'{name} default', REQUIRED if action.required else _show(action.default)
            yield from ((f'{name} choice {choice}', EXISTS) for choice in action.choices or ())


def _describe_command_line() -> Facts:
    with patch.object(argparse.ArgumentParser, 'parse_args', autospec=True) as parse:
        consensual.cli.main([])
    yield from _describe_command('$ consensual', parse.call_args.args[0])
    for setting in dataclasses.fields(Config):
        default = REQUIRED if setting.default is dataclasses.MISSING else _show(setting.default)
        yield f'$ consensual serve({setting.name}) default', default


def _show(value: object) -> str:
    """Return `repr` without addresses, names of modules, and the package's version and place."""
    text = repr(value).replace(consensual.__version__, 'VERSION')
    text = text.replace(Path(consensual.__file__).parent.as_posix(), 'PACKAGE')
    return re.sub(r' at 0x\w+|(?<=<)consensual[\w.]*\.', '', text)


def main(paths: list[str]) -> None:
    surface = dict(_describe_command_line())
    for path in paths:
        item = None
        with suppress(ImportError, AttributeError):  # its facts are then missing
            item = resolve_name(path)
            surface[path] = EXISTS
        if item is not None:
            surface.update((_describe_module if inspect.ismodule(item) else _describe)(path, item))
    json.dump(surface, sys.stdout)


if __name__ == '__main__':
    main(sys.argv[1:])

"""Parses the application's files, and finds the statements that define a name.

Nothing is imported, and `sys.path` is not read. So the same files give the same answers on every
host. Imports are followed within a module's own package and to the modules next to that package,
but not into the standard library or into other installed packages.
"""

import ast
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from hashlib import blake2b
from pathlib import Path

LIBRARIES = sys.stdlib_module_names | {'consensual'}
"""The top-level modules that are never a part of the application."""

Function = ast.FunctionDef | ast.AsyncFunctionDef
Definitions = Mapping[str, list[ast.stmt]]

_INITIALISERS = '__init__', '__post_init__', 'reset'


class SourceTree:
    """Reads each path once, and remembers it, even if it has no file."""

    def __init__(self) -> None:
        self._contents: dict[Path, bytes | None] = {}
        self._files: dict[Path, SourceFile] = {}

    @property
    def paths(self) -> list[str]:
        """The paths that were read, sorted."""
        return sorted(map(str, self._contents))

    def read(self, path: Path) -> bytes | None:
        """Return a file's bytes; None if it is missing, forbidden, or in a zip archive."""
        if path not in self._contents:
            try:
                self._contents[path] = path.read_bytes()
            except OSError:
                self._contents[path] = None
        return self._contents[path]

    def describe(self, paths: Iterable[str]) -> Iterator[str]:
        """Yield a text for each path, which changes if its file is edited, added or removed."""
        for path in paths:
            data = self.read(Path(path))
            yield path if data is None else f'{path} {blake2b(data).hexdigest()}'

    def parse(self, path: Path) -> 'SourceFile':
        """Return the parsed file. It is the same object each time."""
        if path not in self._files:
            self._files[path] = SourceFile(path, self.read)
        return self._files[path]


class SourceFile:
    """A file of the application.

    digest: the hash of its bytes.
    tree: its syntax tree. It is empty if the file is compiled, or cannot be read.
    """

    def __init__(self, path: Path, read: Callable[[Path], bytes | None]) -> None:
        self.path = path
        self._read = read
        self._imports: dict[tuple[str, int], list[Path]] = {}
        data = read(path) or b''
        self.digest = blake2b(data).hexdigest()
        self.tree = _parse(data)
        self._definitions: dict[ast.AST, Definitions] = {}

    def definitions_in(self, scope: ast.Module | ast.ClassDef) -> Definitions:
        """Return the statements that define each name in this module, or in one of its classes."""
        if scope not in self._definitions:
            found = defaultdict[str, list[ast.stmt]](list)
            finder = _find_globals if isinstance(scope, ast.Module) else _find_members
            for name, statement in finder(scope):
                found[name].append(statement)
            self._definitions[scope] = dict(found)
        return self._definitions[scope]

    def resolve(self, module: str, level: int) -> list[Path]:
        """Return the application's files for an import. `level` counts its leading dots."""
        if (module, level) not in self._imports:
            self._imports[module, level] = list(self._search(module, level))
        return self._imports[module, level]

    def _search(self, module: str, level: int) -> Iterator[Path]:
        parts = [part for part in module.split('.') if part]
        for directory in self._find_import_roots(parts, level):
            path = directory.joinpath(*parts)
            for candidate in path / '__init__.py', Path(f'{path}.py'):
                if self._read(candidate) is not None:
                    yield candidate

    def _find_import_roots(self, parts: list[str], level: int) -> list[Path]:
        parents = list(self.path.absolute().parents)
        if level:
            return parents[level - 1 : level]
        if not parts or parts[0] in LIBRARIES:
            return []
        roots = [parent.parent for parent in parents if parent.name == parts[0]]
        top = next((it for it in parents if self._read(it / '__init__.py') is None), parents[0])
        if top.name not in ('site-packages', 'dist-packages'):
            roots.append(top)
        return roots


def _parse(data: bytes) -> ast.Module:
    try:
        return ast.parse(data)
    except (SyntaxError, ValueError, RecursionError):
        return ast.Module([], [])


def _find_globals(module: ast.AST) -> Iterator[tuple[str, ast.stmt]]:
    """Yield a module's definitions, and the functions, classes and imports that are local."""
    statements = list(_statements_in(module))
    assigned = {name for statement in statements for name in _assigned_names(statement)}
    for statement in statements:
        for name in _assigned_names(statement):
            yield name, statement
        match statement:  # such as `RATES.update(…)`
            case ast.Expr(ast.Call(ast.Attribute(ast.Name(name)))) if name in assigned:
                yield name, statement
    pending = [(statement, False) for statement in statements]
    while pending:
        statement, is_member = pending.pop()
        if isinstance(statement, Function | ast.ClassDef):
            if not is_member:
                yield statement.name, statement
            is_class = isinstance(statement, ast.ClassDef)
            pending += [(inner, is_class) for inner in _statements_in(statement)]
        elif isinstance(statement, ast.Import | ast.ImportFrom):
            yield from _split_import(statement)


def _find_members(class_: ast.AST) -> Iterator[tuple[str, ast.stmt]]:
    """Yield the members of a class, and the attributes that get their first value in a method."""
    for statement in _statements_in(class_):
        for name in _assigned_names(statement):
            yield name, statement
        if isinstance(statement, Function | ast.ClassDef):
            yield statement.name, statement
        if isinstance(statement, Function) and statement.name in _INITIALISERS:
            for inner in _statements_in(statement):
                for target in _targets_of(inner):
                    if isinstance(target, ast.Attribute):
                        yield target.attr, inner


def _statements_in(scope: ast.AST) -> Iterator[ast.stmt]:
    """Yield the statements of a scope, also those inside `if`, `try` and other blocks."""
    for node in ast.iter_child_nodes(scope):
        if isinstance(node, ast.stmt):
            yield node
        if not isinstance(node, Function | ast.ClassDef | ast.expr):
            yield from _statements_in(node)


def _targets_of(statement: ast.stmt) -> Iterator[ast.AST]:
    if isinstance(statement, ast.Assign):
        for target in statement.targets:
            yield from ast.walk(target)
    elif isinstance(statement, ast.AnnAssign | ast.AugAssign):
        yield from ast.walk(statement.target)


def _assigned_names(statement: ast.stmt) -> list[str]:
    """Return the variables that a statement sets or changes, as `RATES['a'] = 5` does."""
    return [target.id for target in _targets_of(statement) if isinstance(target, ast.Name)]


def _split_import(statement: ast.Import | ast.ImportFrom) -> Iterator[tuple[str, ast.stmt]]:
    """Yield an `ImportFrom` for each name. `import a.b` becomes `from '' import a.b`."""
    for alias in statement.names:
        if isinstance(statement, ast.ImportFrom):
            single = ast.ImportFrom(statement.module, [alias], statement.level)
        else:
            single = ast.ImportFrom('', [alias], 0)
        yield alias.asname or alias.name.partition('.')[0], single

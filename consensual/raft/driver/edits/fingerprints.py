"""Fingerprints of the application's source, by which a node notices that a command was edited.

They depend only on the text of files, never on values at run time. A command's fingerprint covers
the functions, constants and records that it reaches by name. It errs towards covering too much,
because a different fingerprint only asks for a digest.
"""

import ast
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache, lru_cache, partial
from hashlib import blake2b
from pathlib import Path
from types import FunctionType, MethodType
from typing import Any, NamedTuple

from msgspec import Struct

from consensual._version import __version__
from consensual.raft.core.versions import Program, changes_of
from consensual.raft.driver.apply.applier import Applier
from consensual.raft.driver.edits.source_files import LIBRARIES, Function, SourceFile, SourceTree


class CommandCode(Struct, frozen=True, array_like=True):
    """What a command reaches. Comments, docstrings and formatting do not count.

    flags: the declared feature flags whose names it reaches.
    """

    hash: str
    flags: tuple[str, ...] = ()


class Inputs(Struct, frozen=True):
    """All that fingerprints were computed from. While it is the same, no file need be parsed.

    paths: where files were read or looked for.
    hash: covers those files, where each command starts, the flags, Python and this library.
    """

    paths: list[str] = []
    hash: str = ''


class Fingerprints(Struct, frozen=True):
    """Identifies a version of the application.

    source: a hash of all files that the commands reach, and of Python's minor version; '' if no
        command has a file of the application.
    commands: the code of each command that has such a file, by name.
    imports_zones: whether a command reaches an import of `zoneinfo`.
    """

    source: str = ''
    commands: dict[str, CommandCode] = {}
    inputs: Inputs = Inputs()
    imports_zones: bool = False


@dataclass(frozen=True, slots=True)
class _Start:
    """A function or class at which a command starts.

    imported: an object that each import or reload of the module creates anew. `import_id`, its
        id, is a part of the cache's key, and stays unique while this field keeps it alive.
    """

    path: Path
    qualified_name: str
    import_id: int
    imported: object = field(compare=False)


@dataclass(frozen=True, slots=True)
class _Request:
    """The key of the cache, with the fingerprints of the previous run, which may still be right."""

    starts: tuple[tuple[str, frozenset[_Start]], ...]
    flags: frozenset[str]
    stored: Fingerprints = field(compare=False)

    def describe_inputs(self, tree: SourceTree, paths: list[str]) -> Inputs:
        """Return the inputs, with the present contents of those paths."""
        starts = [
            f'{name} {it.path} {it.qualified_name}' for name, own in self.starts for it in own
        ]
        settings = f'{sys.version_info[:2]} {__version__} {sorted(self.flags)}'
        return Inputs(paths, _hash([*starts, settings, *tree.describe(paths)]))


def take_fingerprints(
    applier: Applier, program: Program | None, stored: Fingerprints
) -> Fingerprints:
    """Return the fingerprints of a node's commands; empty ones if its state has no digest.

    stored: those of the node's previous run. They are returned if their inputs are unchanged.
    """
    if not applier.machine.can_snapshot:
        return Fingerprints()
    code = {name: [it.function, it.when, it.unless] for name, it in applier.handlers.items()}
    code |= applier.machine.hooks.find_code()
    starts = (
        (name, frozenset(start for value in values for start in _locate(value)))
        for name, values in code.items()
    )
    return _take(_Request(tuple(each for each in starts if each[1]), changes_of(program), stored))


def _locate(value: Any) -> Iterator[_Start]:
    """Yield where a callable is defined, unless it is a part of Python or of this library."""
    if isinstance(value, partial):
        yield from _locate(value.func)
    elif isinstance(value, MethodType):
        yield from _locate(value.__self__)
        yield from _locate(value.__func__)
    elif type(value) is FunctionType:  # a mock can pass `isinstance`
        if (wrapped := vars(value).get('__wrapped__')) is not None:
            yield from _locate(wrapped)
        yield from _start_in(value.__globals__, value.__code__.co_qualname)
    elif not isinstance(value, type):
        yield from _locate(type(value))
    elif (module := sys.modules.get(value.__module__)) is not None:
        yield from _start_in(vars(module), value.__qualname__)


def _start_in(module: Mapping[str, Any], qualified_name: str) -> Iterator[_Start]:
    file = module.get('__file__')
    if file and str(module.get('__name__')).partition('.')[0] not in LIBRARIES:
        imported = module.get('__spec__') or module
        yield _Start(Path(file), qualified_name, id(imported), imported)


# A later start in this process must not read the files again: they may no longer be those that the
# process has imported.
@lru_cache(maxsize=64)
def _take(request: _Request) -> Fingerprints:
    inputs = request.stored.inputs
    if inputs == request.describe_inputs(SourceTree(), inputs.paths):
        return request.stored
    tree, summarise = SourceTree(), cache(_summarise)
    flags = request.flags
    commands = {}
    sources = set()
    imports_zones = False
    for name, own_starts in request.starts:
        walk = _Walk(tree.parse, summarise)
        walk.run(own_starts)
        commands[name] = CommandCode(_hash(walk.shapes), tuple(sorted(flags & walk.strings)))
        imports_zones |= 'zoneinfo' in walk.modules
        sources |= {file.digest for file in walk.files}
        sources |= {f'{name} {start.qualified_name}' for start in own_starts}
    if not commands:
        return Fingerprints()
    source = _hash([*sources, str(sys.version_info[:2])])
    if not all(path.isprintable() for path in tree.paths):  # JSON cannot hold a name's raw bytes
        return Fingerprints(source, commands, Inputs(), imports_zones)
    return Fingerprints(source, commands, request.describe_inputs(tree, tree.paths), imports_zones)


class _Summary(NamedTuple):
    """The hash of a piece of syntax, and the global names, attributes and strings in it."""

    shape: str
    names: set[str]
    attributes: set[str]
    strings: set[str]


class _Walk:
    """Collects the definitions that one command reaches by name.

    The type of an expression is unknown. So an attribute name stands for that attribute in every
    class and imported module that has been reached: the *scopes*.

    A class at which the command starts holds the state, so only the members that are used count.
    Any other class is a *record*. Its fields and hooks always count, because `asdict`, `==` and the
    constructor use them without naming them.
    """

    def __init__(
        self, read: Callable[[Path], SourceFile], summarise: Callable[[ast.AST], _Summary]
    ) -> None:
        self.shapes: set[str] = set()
        self.strings: set[str] = set()
        self.files: set[SourceFile] = set()
        self.modules: set[str] = set()  # the names of the imported ones
        self._read = read
        self._summarise = summarise
        self._attributes: set[str] = set()
        self._scopes: set[tuple[SourceFile, ast.Module | ast.ClassDef]] = set()
        # Each definition that was reached, and whether as the class of the state or its base.
        self._pending: list[tuple[SourceFile, ast.stmt, bool]] = []
        self._seen: set[tuple[SourceFile, ast.stmt, bool]] = set()
        self._searched: set[tuple[SourceFile, str, bool]] = set()

    def run(self, starts: Iterable[_Start]) -> None:
        """Visit everything that the starts reach."""
        for start in starts:
            self._begin(self._read(start.path), start.qualified_name)
        while self._pending:
            while self._pending:
                self._visit(*self._pending.pop())
            for file, scope in self._scopes:
                definitions = file.definitions_in(scope)
                for name in self._attributes & definitions.keys():
                    self._add(file, definitions[name])

    def _begin(self, file: SourceFile, qualified_name: str) -> None:
        # A lambda has no name, so the function around it stands for it.
        path = qualified_name.partition('.<locals>.<')[0].rpartition('<locals>.')[2]
        name, *members = path.split('.')
        self._attributes.update(members or ['__call__'])
        self._find(file, name, is_state=True)
        if name not in file.definitions_in(file.tree):
            self.shapes.add(file.digest)  # any change of the file may be an edit

    def _find(self, file: SourceFile, name: str, *, is_state: bool) -> None:
        if (file, name, is_state) in self._searched:
            return
        self._searched.add((file, name, is_state))
        self.files.add(file)
        definitions = file.definitions_in(file.tree)
        self._add(file, definitions.get(name, ()), is_state=is_state)
        for star in definitions.get('*', ()):
            if isinstance(star, ast.ImportFrom):
                self._import(file, star, name, is_state=is_state)

    def _add(
        self, file: SourceFile, statements: Iterable[ast.stmt], *, is_state: bool = False
    ) -> None:
        for statement in statements:
            if (item := (file, statement, is_state)) not in self._seen:
                self._seen.add(item)
                self._pending.append(item)

    def _visit(self, file: SourceFile, statement: ast.stmt, is_state: bool) -> None:
        if isinstance(statement, ast.ImportFrom):
            self._import(file, statement, statement.names[0].name, is_state=is_state)
        elif isinstance(statement, ast.ClassDef):
            self._scopes.add((file, statement))
            for base in statement.bases:
                for name in self._follow(base):
                    self._find(file, name, is_state=is_state)
            if not is_state:
                self._add_record(file, statement)
        else:
            self._include(file, statement)

    def _import(
        self, file: SourceFile, statement: ast.ImportFrom, name: str, *, is_state: bool
    ) -> None:
        module = statement.module or ''
        self.modules.add(module or name)
        for path in file.resolve(module, statement.level):
            self._find(self._read(path), name, is_state=is_state)
        for path in file.resolve(f'{module}.{name}', statement.level):  # the name is a module
            imported = self._read(path)
            self.files.add(imported)
            self._scopes.add((imported, imported.tree))

    def _add_record(self, file: SourceFile, record: ast.ClassDef) -> None:
        for option in *record.decorator_list, *record.keywords:
            self._include(file, option)
        members = [it for it in record.body if _counts_without_its_name(it)]
        self._add(file, members)
        # The order of the fields decides what positional arguments mean.
        self.shapes.add(' '.join([record.name, *(self._summarise(it).shape for it in members)]))

    def _include(self, file: SourceFile, node: ast.AST) -> None:
        self.shapes.add(self._summarise(node).shape)
        for name in self._follow(node):
            self._find(file, name, is_state=False)

    def _follow(self, node: ast.AST) -> set[str]:
        """Note the attributes and strings in a piece of syntax, and return its global names."""
        summary = self._summarise(node)
        self._attributes |= summary.attributes
        self.strings |= summary.strings
        return summary.names


def _counts_without_its_name(member: ast.stmt) -> bool:
    """Return whether a member of a record is a field, a constant or a hook."""
    if not isinstance(member, Function):
        return isinstance(member, ast.Assign | ast.AnnAssign)
    decorators = ' '.join(map(ast.unparse, member.decorator_list))
    is_registered = any(word in decorators for word in ('validator', 'serializer', 'computed'))
    return is_registered or member.name.startswith(('__', 'model_', '_missing_'))


def _summarise(node: ast.AST) -> _Summary:
    """Describe a piece of syntax. `ast.dump` would differ between versions of Python."""
    shape: list[object] = []
    names, local, attributes, strings = set[str](), set[str](), set[str](), set[str]()
    pending = [node]
    while pending:
        part = pending.pop()
        shape.append(type(part).__name__)
        for name, value in ast.iter_fields(part):
            values = value if isinstance(value, list) else [value]
            values = [it for it in values if it is not None and not _is_docstring(it)]
            if values:
                shape.append((name, [0 if isinstance(it, ast.AST) else it for it in values]))
                pending += [it for it in values if isinstance(it, ast.AST)]
        match part:
            case ast.Name(name, ast.Store()) | ast.arg(name):
                local.add(name)
            case ast.Name(name):
                names.add(name)
            case ast.Attribute(attr=name):
                attributes.add(name)
            case ast.Constant(str(text)):
                strings.add(text)
    return _Summary(_hash([ascii(shape)]), names - local, attributes, strings)


def _is_docstring(node: object) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


def _hash(texts: Iterable[str]) -> str:
    return blake2b(ascii(sorted(texts)).encode(), digest_size=6).hexdigest()

"""Each method, page and section exists that the manual, a docstring or an error names."""

import ast
import inspect
import re
from collections.abc import Callable, Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from textwrap import dedent

import pytest

from consensual import BlockingCluster, Cluster, Context, Node
from consensual.collections import Queue
from consensual.raft import NodeStatus, Operations
from consensual.testing import SimulatedNode, Simulation
from consensual.testing.simulation.simulated_client import SimulatedClient
from tests.support.pages import BLOCK, ROOT

pytestmark = pytest.mark.every_turn

DOCS = ROOT / 'docs'
PAGES = [*DOCS.rglob('*.md'), *ROOT.glob('*.md'), ROOT / 'examples' / 'README.md']
MODULES = [*(ROOT / 'consensual').rglob('*.py'), *(ROOT / 'examples').rglob('*.py')]
DEPLOYMENTS = sorted((ROOT / 'deploy').glob('*.yml'))

PUBLIC = 'collections', 'http', 'machines', 'objects', 'raft', 'storage', 'testing'
VARIABLES: dict[str, tuple[type, ...]] = {
    'client': (SimulatedClient,),
    'cluster': (Cluster, BlockingCluster),
    'context': (Context,),
    'node': (Node, SimulatedNode),
    'operations': (Operations,),
    'queue': (Queue,),
    'simulation': (Simulation,),
    'status': (NodeStatus,),
}
"""The classes for which a text uses these names of variables and attributes."""

DOTTED = re.compile(r'(?<![\w./@-])[A-Za-z]\w*(?:\.[A-Za-z_]\w*)+(?![\w/-])')
METHODS_OF = re.compile(r'((?:`\w+`,? (?:and )?)+)(?:is a method|are methods) of \[?`([\w.]+)`')
FILE_TYPES = 'db', 'example', 'json', 'key', 'md', 'pem', 'py', 'service', 'toml', 'yml'
OTHER_NAMES = 'client.token', 'consensual.http.server', 'node.first_index', 'Schedule.downtime'
"""A file, a logger, a column in SQL, and a field of the internal class that is also `Schedule`."""

BARE = re.compile(r'`@?([a-z]+(?:_[a-z]+)+(?=[`(])|[a-z]+(?=\())')
"""A function, method or argument without its class, such as `put_many` or `solo()`."""

FOREIGN_PAGES = (
    *('CHANGELOG.md', 'CONTRIBUTING.md', 'comparison.md'),
    *('metrics.md', 'migration.md', 'patroni.md'),
)
"""Their bare names are also those of other programs, of tests, of metrics, or of the past."""

FOREIGN_NAMES = 'exclude_unset', 'first_piece', 'full_fsync', 'sell'
"""Bare names of other libraries, of SQL columns, and of examples that have no code."""

PATH = re.compile(r'(?<![\w/.])docs/[\w/-]+\.md(?:#[\w-]+)?')
LINK = re.compile(r'\]\((?!\w+:)([^)\s]+)\)')
TITLES = (
    re.compile(r'"(?P<title>[^"]+)" (?:in|of) (?:the manual|(?P<page>docs/[\w/-]+\.md))'),
    re.compile(r'(?P<page>docs/[\w/-]+\.md)`?,? \(?"(?P<title>[^"]+)"'),
)
"""The ways in which a text names a section, with or without its page."""


@cache
def read_texts(path: Path) -> list[str]:
    """Return the prose of a file. That of a module is its docstrings and other strings."""
    source = path.read_text(encoding='utf-8')
    if path.suffix != '.py':
        return [' '.join(BLOCK.sub('', source).split())]
    texts = [each.value for each in ast.walk(ast.parse(source)) if isinstance(each, ast.Constant)]
    return [' '.join(text.split()) for text in texts if isinstance(text, str) and ' ' in text]


@cache
def find_headings(page: Path) -> list[str]:
    prose = BLOCK.sub('', page.read_text(encoding='utf-8'))
    return [title.replace('`', '') for title in re.findall(r'^#+ (.+)$', prose, re.MULTILINE)]


def is_target(folder: Path, link: str) -> bool:
    """Return whether the file of a link exists, and has the heading that the link names."""
    name, _, anchor = link.partition('#')
    path = folder / name
    if not path.exists():
        return False
    is_generated = anchor.startswith('consensual.') or path.parent.name == 'project'
    if not anchor or is_generated:  # `test_site` checks those
        return True
    words = (re.sub(r'[^\w\s-]', '', title).lower().split() for title in find_headings(path))
    return anchor in map('-'.join, words) or f'id="{anchor}"' in path.read_text(encoding='utf-8')


def find_missing_pages(text: str, file: Path) -> Iterator[str]:
    yield from (path for path in PATH.findall(text) if not is_target(ROOT, path))
    if file.suffix == '.md':
        for link in LINK.findall(re.sub(r'`[^`]*`', '', text)):
            if not is_target(file.parent, file.name + link if link.startswith('#') else link):
                yield link


def find_missing_sections(text: str, _: Path) -> Iterator[str]:
    for pattern in TITLES:
        for mention in pattern.finditer(text):
            pages = [ROOT / mention['page']] if mention['page'] else DOCS.rglob('*.md')
            titles = [title for page in pages if page.exists() for title in find_headings(page)]
            if mention['title'] not in [re.sub(r'^\d+\. ', '', title) for title in titles]:
                yield mention[0]


@cache
def find_classes() -> dict[str, tuple[type, ...]]:
    """Return what each name can stand for that may begin a mention of a method."""
    found = dict(VARIABLES)
    for module in (import_module(f'consensual.{package}') for package in PUBLIC):
        for name in module.__all__:
            if isinstance(value := getattr(module, name), type):
                found[name] = *found.get(name, ()), value
    return found


@cache
def find_attributes(kind: type) -> set[str]:
    """Return the names that an object of a class has, including those that its methods set."""
    names = set(dir(kind))
    for base in kind.__mro__:
        if base.__module__.startswith('consensual'):
            names |= set(inspect.get_annotations(base))
            names |= set(re.findall(r'\bself\.(\w+)(?::[^=\n]+)? = ', inspect.getsource(base)))
    return names


def is_name(dotted: str) -> bool:
    """Return whether each step of a name such as `cluster.node.operations.solo` exists."""
    first, *rest = dotted.split('.')
    if first == 'consensual':
        try:
            resolve_name(dotted)
        except (AttributeError, ImportError):
            return False
        return True
    kinds = find_classes().get(first, ())
    for name in rest:
        if not kinds:
            break  # not ours, or of a type that the text does not tell
        if not any(name in find_attributes(kind) for kind in kinds):
            return False
        kinds = VARIABLES.get(name, ())
    return True


def find_missing_names(text: str, _: Path) -> Iterator[str]:
    mentions = DOTTED.findall(LINK.sub('', text))
    for methods, owner in METHODS_OF.findall(text):
        mentions += [f'{owner}.{name}' for name in re.findall(r'`(\w+)`', methods)]
    for dotted in mentions:
        is_python = dotted.rpartition('.')[2] not in FILE_TYPES and dotted not in OTHER_NAMES
        if is_python and not is_name(dotted):
            yield dotted


@cache
def find_identifiers() -> set[str]:
    """Return the words in the code of the package and the examples, apart from its prose."""
    words = set(FOREIGN_NAMES)
    metrics = (ROOT / 'docs' / 'reference' / 'metrics.md').read_text(encoding='utf-8')
    words.update(re.findall(r'\bconsensual_\w+', metrics))  # the code puts these names together
    for path in MODULES:
        for node in ast.walk(ast.parse(path.read_text(encoding='utf-8'))):
            for _, value in ast.iter_fields(node):
                if isinstance(value, str) and ' ' not in value:
                    words.update(re.findall(r'\w+', value))
        words.add(path.stem)
    return words


def find_missing_bare_names(text: str, file: Path) -> Iterator[str]:
    """Without its class, a name can be of anything in the library, or in the page's own code."""
    names = set(BARE.findall(text)) - find_identifiers()
    if names and file.name not in FOREIGN_PAGES:
        code = ' '.join(block for _, block in BLOCK.findall(file.read_text(encoding='utf-8')))
        yield from names - set(re.findall(r'\w+', code))


Finder = Callable[[str, Path], Iterator[str]]


@pytest.mark.parametrize(
    'find', [find_missing_pages, find_missing_sections, find_missing_names, find_missing_bare_names]
)
def test_what_a_text_names_exists(find: Finder) -> None:
    missing = {
        f'{file.relative_to(ROOT)}: {mention}'
        for file in (*PAGES, *MODULES, *DEPLOYMENTS)
        for text in read_texts(file)
        for mention in find(text, file)
    }
    assert not missing, '\n'.join(sorted(missing))


@pytest.mark.parametrize(
    ('find', 'text', 'word'),
    [
        (find_missing_pages, 'See docs/index.md.', 'index'),
        (find_missing_pages, 'See docs/index.md#install.', 'install'),
        (find_missing_pages, 'See [this](index.md#install).', 'install'),
        (find_missing_pages, 'See [this](#install).', 'install'),
        (find_missing_sections, 'see "Quorum lost" in the manual', 'lost'),
        (find_missing_sections, 'see "Install" in docs/index.md', 'Install'),
        (find_missing_sections, '(docs/index.md, "Install")', 'Install'),
        (find_missing_names, 'Call `cluster.node.operations.attach_nodes`.', '_nodes'),
        (find_missing_names, 'await node.operations.reset() first', 'reset'),
        (find_missing_names, '`solo` and `leave` are methods of `node.operations`', 'solo'),
        (find_missing_names, 'See `Queue.put_many`.', 'many'),
        (find_missing_bare_names, 'Call `put_many`.', 'many'),
        (find_missing_bare_names, 'Call `solo()`.', 'solo'),
        (find_missing_names, 'Import `consensual.raft.Node`.', 'Node'),
    ],
)
def test_misspelt_mention_is_found(find: Finder, text: str, word: str) -> None:
    page = DOCS / 'index.md'
    assert list(find(text, page)) == []
    assert len(list(find(text.replace(word, word[:-1]), page))) == 1


def test_message_is_read_whole_although_it_spans_lines(tmp_path: Path) -> None:
    source = """
        raise ValueError(
            f'{path} is damaged: see "Disaster '
            'recovery" in the manual'
        )
    """
    (tmp_path / 'module.py').write_text(dedent(source), encoding='utf-8')
    assert read_texts(tmp_path / 'module.py') == [
        'is damaged: see "Disaster recovery" in the manual'
    ]

"""Loads an example, or a block of the manual, as a module, without running its program.

A source is a path, such as `examples/timers.py`, or a page and a text that only one of its blocks
contains, such as `docs/guides/simulation.md: class Seats`. Of a `pycon` block, only the statement
with that text is loaded, after the imports of the page.
"""

import doctest
import os
import re
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from unittest.mock import patch

from tests.support.pages import ROOT, blocks

ENVIRONMENT = {'NODE': 'memory://a', 'PEERS': 'memory://a', 'TOKEN': 'melon'}
"""What the examples read when they are loaded. The node with this URL is never started."""


@dataclass(frozen=True)
class Edition:
    """Where the sources come from: a checkout, and perhaps a deliberate bug."""

    root: Path = ROOT
    old: str = ''
    new: str = ''

    def read(self, sources: Iterable[str]) -> dict[str, str]:
        """Return the code of each source, with `old` replaced by `new`."""
        texts = {source: _read(self.root, source) for source in sources}
        if not self.old:
            return texts
        count = sum(text.count(self.old) for text in texts.values())
        if count != 1:
            raise LookupError(f'{[*texts]} must contain {self.old!r} once, not {count} times')
        return {source: text.replace(self.old, self.new) for source, text in texts.items()}


def path_of(source: str) -> str:
    """Return the path of the example or the page."""
    return source.partition(': ')[0]


def load(source: str, code: str) -> ModuleType:
    """Run the code as a module, and put that into `sys.modules`, where the next source finds it."""
    file_name = re.match(r'# (\w+)\.py\n', code)
    module = ModuleType(file_name[1] if file_name else Path(path_of(source)).stem)
    sys.modules[module.__name__] = module
    with patch('asyncio.run', lambda main: main.close()), patch.dict(os.environ, ENVIRONMENT):
        exec(compile(code, source, 'exec'), vars(module))  # noqa: S102 - our own examples
    return module


def _read(root: Path, source: str) -> str:
    path, _, marker = source.partition(': ')
    text = (root / path).read_text(encoding='utf-8')
    if not marker:
        return text
    files = [block for language, block in blocks(text) if language == 'python']
    statements = [
        example.source
        for language, block in blocks(text)
        if language == 'pycon'
        for example in doctest.DocTestParser().get_examples(block)
    ]
    imports = ''.join(each for each in statements if each.startswith(('import ', 'from ')))
    found = [file for file in files if marker in file]
    found += [imports + statement for statement in statements if marker in statement]
    if len(found) != 1:
        raise LookupError(f'one block of {path} must contain {marker!r}, not {len(found)}')
    return found[0]

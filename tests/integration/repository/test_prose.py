"""Docstrings and error messages name their subject, in words that a reader can search for.

`PATTERNS` contains words that hide the subject, with better ones.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[3] / 'consensual'
PATTERNS = {
    r'\b[Ww]hoever\b': 'name the subject: the caller, the node, the leader',
    r'\b([Nn]obody|[Ss]omebody|[Ee]verybody)\b': 'name it: no leader, a caller, all peers',
    r'(?<!there )(?<!There )\b(is|are|was) no (?!longer)': 'write "is not a", "invalid", "unknown"',
    r'(?<!there )\b(is|are) none\b': 'write "is not one of", "there are no"',
}


def texts_of(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Yield each docstring, and the text of each error that is raised, with its line."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            if ast.get_docstring(node) is not None:
                yield node.body[0].lineno, ast.get_docstring(node) or ''
        elif isinstance(node, ast.Raise) and node.exc is not None:
            parts = [part for part in ast.walk(node.exc) if isinstance(part, ast.Constant)]
            yield node.lineno, ''.join(part.value for part in parts if isinstance(part.value, str))


@pytest.mark.parametrize('path', sorted(PACKAGE.rglob('*.py')), ids=lambda path: path.stem)
def test_sentences_name_their_subject(path: Path) -> None:
    found = [
        f'{path.relative_to(PACKAGE)}:{line}: {match[0]!r}: {advice}'
        for line, text in texts_of(ast.parse(path.read_text('utf-8')))
        for pattern, advice in PATTERNS.items()
        for match in re.finditer(pattern, ' '.join(text.split()))
    ]
    assert found == []

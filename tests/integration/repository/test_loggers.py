"""Completes the lint rule that bans `logging.getLogger`: Ruff cannot ban an attribute."""

import ast
from pathlib import Path

import consensual


def find_unwrapped(source):
    """Return the lines that use a node's public `logger` without `SafeLogger`."""
    return [
        child.lineno
        for parent in ast.walk(ast.parse(source))
        for child in ast.iter_child_nodes(parent)
        if isinstance(child, ast.Attribute)
        and child.attr == 'logger'
        and ast.unparse(child.value).endswith('node')
        and not ast.unparse(parent).startswith('SafeLogger(')
    ]


def test_package_wraps_the_logger_of_a_node():
    assert find_unwrapped('SafeLogger(node.logger).info(1)\nself._node.logger.info(2)') == [2]
    for path in Path(consensual.__file__).parent.rglob('*.py'):
        if '.logger' in (source := path.read_text(encoding='utf-8')):
            assert find_unwrapped(source) == [], path

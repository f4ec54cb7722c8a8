"""The search for sets reads annotations without evaluating them, on each version of Python."""

import sys
from importlib import import_module

import pytest

from consensual.testing.determinism.sets import mentions_set

ANNOTATED = """
from typing import Annotated

calls = []


class Lazy:
    def __repr__(self):
        calls.append('repr')
        return 'lazy'


def load():
    calls.append('load')
    return int
"""
BEFORE_3_14 = pytest.mark.skipif(sys.version_info < (3, 14), reason='it is evaluated at once')
BEFORE_3_12 = pytest.mark.skipif(sys.version_info < (3, 12), reason='it has no type statement')


@pytest.fixture
def import_text(tmp_path, monkeypatch):
    def import_text(text):
        (tmp_path / 'annotated.py').write_text(text)
        monkeypatch.syspath_prepend(tmp_path)
        return import_module('annotated')

    yield import_text
    sys.modules.pop('annotated', None)


@pytest.mark.parametrize(
    'text',
    [
        pytest.param('def Subject(x: "load()"): ...', id='quoted'),
        pytest.param('class Subject:\n    x: "load()"', id='field'),
        pytest.param('def Subject(x: Annotated[int, Lazy()]): ...', id='metadata'),
        pytest.param('def Subject(x: load()): ...', id='deferred', marks=BEFORE_3_14),
        pytest.param('type Subject = load()', id='alias', marks=BEFORE_3_12),
    ],
)
def test_search_for_sets_runs_no_code_of_an_annotation(text, import_text):
    module = import_text(ANNOTATED + text)
    assert not mentions_set([module.Subject])
    assert module.calls == []


@BEFORE_3_12
def test_set_in_a_type_statement_is_noticed(import_text):
    assert mentions_set([import_text('type Names = set[str]\ntype Teams = list[Names]').Teams])


def test_annotated_abstract_class_is_no_set(import_text):
    """Since Python 3.14, its annotations refer to its attributes, among which `ABC` keeps a set."""
    module = import_text('from abc import ABC\nclass Base(ABC):\n    name: str')
    assert not mentions_set([module.Base])

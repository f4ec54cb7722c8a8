"""`check_commands` has no objection to classes that follow the rules, whatever they do."""

from datetime import date
from importlib import import_module
from pathlib import Path
from random import Random

import pytest

from consensual.testing import check_commands
from tests.integration.testing.random_classes import HEADER, write_class


@pytest.mark.parametrize(
    ('first', 'count'), [(0, 40), pytest.param(40, 160, marks=pytest.mark.long)]
)
def test_class_that_follows_the_rules_passes(
    first: int, count: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    classes = {
        f'Class{seed}': write_class(Random(seed), f'Class{seed}')
        for seed in range(first, first + count)
    }
    name = f'random_classes_from_{first}'
    source = HEADER + '\n'.join(source for source, _ in classes.values())
    (tmp_path / f'{name}.py').write_text(source, encoding='utf-8')
    monkeypatch.syspath_prepend(tmp_path)
    module = import_module(name)
    for class_name, (_, calls) in classes.items():
        day = date(2026, 2, 28)
        check_commands(
            getattr(module, class_name),
            [(*call, day, module.Item(call[2], 1, {'x', 'y', 'z'})) for call in calls],
        )

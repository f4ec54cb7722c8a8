"""The example `examples/test_my_counter.py` passes, and finds the error that it demonstrates."""

import re
from pathlib import Path

import pytest

from tests.support.run_python import NO_PLUGINS, ROOT, run_python

EXAMPLE = ROOT / 'examples' / 'test_my_counter.py'
PYTEST = '-m', 'pytest', '-p', 'no:cacheprovider'

pytestmark = pytest.mark.more


@pytest.mark.long  # `test_examples` also runs it, with a user's configuration
def test_example_passes(tmp_path: Path) -> None:
    """The first line of the example gives this command."""
    done = run_python(*PYTEST, EXAMPLE, CONSENSUAL_TRACES=str(tmp_path))
    assert done.returncode == 0, done.stdout
    assert '2 passed' in done.stdout


@pytest.mark.long  # the next test also runs the property test in such a copy
def test_copy_of_the_example_passes_in_another_folder(tmp_path: Path) -> None:
    """Users copy the file, and may not have the same plugins and configuration."""
    example = tmp_path / EXAMPLE.name
    example.write_text(EXAMPLE.read_text(encoding='utf-8'), encoding='utf-8')
    done = run_python(
        *PYTEST, example, folder=tmp_path, CONSENSUAL_TRACES=str(tmp_path), **NO_PLUGINS
    )
    assert done.returncode == 0, done.stdout
    assert ' 2 passed' in done.stdout


def test_wrong_counter_fails_its_test_with_the_reason_and_a_trace(tmp_path: Path) -> None:
    """The example expects the error with `pytest.raises`. This test removes that line."""
    text = EXAMPLE.read_text(encoding='utf-8')
    changed, count = re.subn(r'with pytest\.raises\(.*\):', 'if True:', text)
    assert count == 1
    example = tmp_path / EXAMPLE.name
    example.write_text(changed, encoding='utf-8')
    traces = tmp_path / 'traces'
    done = run_python(
        *PYTEST, example, folder=tmp_path, CONSENSUAL_TRACES=str(traces), **NO_PLUGINS
    )
    assert done.returncode == 1
    assert ' 1 failed, 1 passed' in done.stdout
    assert re.search(
        r'applied_is_the_same_everywhere: n\d is not deterministic: add\({"amount":1}\) at index '
        r'\d+ returned [\d.]+, but [\d.]+ on the first node',
        done.stdout,
    )
    (trace,) = traces.iterdir()
    assert re.fullmatch(rf'{EXAMPLE.name}-test_\w+-seed-1\.trace', trace.name)
    assert f'seed 1; replay it: python -m consensual replay {trace}' in done.stdout

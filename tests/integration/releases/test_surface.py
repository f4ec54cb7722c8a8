"""Each name, parameter and option that the last release's manual shows still works.

A deliberate break goes to `accepted.toml`, and its upgrade step to the changelog.
"""

import json
import tomllib
from pathlib import Path

import pytest

from tests.integration.releases import surface
from tests.integration.releases.surface import Surface, find_differences, find_public_paths
from tests.support.history import ROOT, check_out, copy_present, previous_release, run_with

ACCEPTED = tomllib.loads(Path(__file__).with_name('accepted.toml').read_text('utf-8'))


@pytest.fixture(scope='module')
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return check_out(previous_release(), tmp_path_factory.mktemp('release'))


@pytest.fixture(scope='module')
def promised(release: Path) -> Surface:
    return surface_of(release, release)


def surface_of(code: Path, release: Path) -> Surface:
    return json.loads(run_with(code, surface.__file__, *find_public_paths(release)))


def test_names_parameters_defaults_and_options_are_kept(release: Path, promised: Surface) -> None:
    differences = find_differences(promised, surface_of(ROOT, release))
    unexpected = {fact: it for fact, it in differences.items() if not fact.startswith((*ACCEPTED,))}
    assert unexpected == {}, json.dumps(unexpected, indent=1)
    assert [name for name in ACCEPTED if not any(it.startswith(name) for it in differences)] == []


def test_each_accepted_difference_has_a_reason() -> None:
    assert all(reason.strip() for reason in ACCEPTED.values())


# The checks find deliberate breaks.


@pytest.mark.parametrize(
    ('parameters', 'fact'),
    [
        ('amount: int = 2', '(amount) default'),
        ('amount: int', '(amount) default'),
        ('step: int = 1', '(amount)'),
        ('*, amount: int = 1', '(amount) position'),
        ('amount: int = 1, *, reason: str', '(reason) default'),
    ],
)
def test_changed_parameter_is_found(
    parameters: str, fact: str, release: Path, promised: Surface, tmp_path: Path
) -> None:
    code = copy_present(tmp_path, ('collections/containers.py', 'amount: int = 1', parameters))
    differences = find_differences(promised, surface_of(code, release))
    assert f'consensual.collections.Counter.add{fact}' in differences

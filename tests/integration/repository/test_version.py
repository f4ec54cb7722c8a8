"""`bump2version` raises the version, which is in its settings and in the code."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from consensual import __version__

ROOT = Path(__file__).parents[3]
SETTINGS, CODE = '.bumpversion.cfg', 'consensual/__init__.py'


def versions(folder: Path) -> tuple[str, ...]:
    """Return the version in the settings, and the one in the code."""
    in_settings = re.search(
        r'current_version = (\S+)', (folder / SETTINGS).read_text(encoding='utf-8')
    )
    in_code = re.search(r"__version__ = '(\S+)'", (folder / CODE).read_text(encoding='utf-8'))
    assert in_settings is not None
    assert in_code is not None
    return in_settings[1], in_code[1]


def test_settings_and_code_have_the_same_version() -> None:
    """Otherwise `bump2version` fails."""
    assert versions(ROOT) == (__version__, __version__)


@pytest.mark.parametrize(
    ('part', 'before', 'after'),
    [
        ('release', '0.3.0-alpha', '0.3.0'),
        ('patch', '0.3.0', '0.3.1-alpha'),
        ('minor', '0.3.1', '0.4.0-alpha'),
        ('major', '0.3.1-alpha', '1.0.0-alpha'),
    ],
)
def test_each_part_can_be_raised(part: str, before: str, after: str, tmp_path: Path) -> None:
    """Patch, minor and major start a pre-release; release ends it."""
    (tmp_path / 'consensual').mkdir()
    for name in (SETTINGS, CODE):
        shutil.copy(ROOT / name, tmp_path / name)
        text = (tmp_path / name).read_text(encoding='utf-8')
        (tmp_path / name).write_text(text.replace(__version__, before), encoding='utf-8')
    assert versions(tmp_path) == (before, before)
    subprocess.run(
        [sys.executable, '-m', 'bumpversion', '--no-commit', part], cwd=tmp_path, check=True
    )
    assert versions(tmp_path) == (after, after)

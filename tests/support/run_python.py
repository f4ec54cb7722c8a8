"""`run_python`: runs Python in another process, which imports the library from this checkout."""

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]

NO_PLUGINS = {'PYTEST_ADDOPTS': '-W error', 'PYTEST_DISABLE_PLUGIN_AUTOLOAD': '1'}
"""Environment variables for pytest without the plugins that are installed here."""


def run_python(
    *arguments: object, folder: Path = ROOT, **environment: str
) -> 'subprocess.CompletedProcess[str]':
    """Run Python with these arguments and further environment variables, until it ends."""
    return subprocess.run(
        [sys.executable, *map(str, arguments)],
        cwd=folder,
        env=os.environ | {'PYTHONPATH': str(ROOT), 'PYTHONIOENCODING': 'utf-8'} | environment,
        capture_output=True,
        encoding='utf-8',
        timeout=600,  # only against a hang
        check=False,
    )

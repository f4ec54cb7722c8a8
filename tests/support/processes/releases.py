"""`code_of`: processes that use the code of an earlier release."""

import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from tests.support.history import ROOT, package_of

Code = Mapping[str, str]
"""The environment of a process that uses the code of one release, and today's tests."""


def code_in(folder: Path) -> Code:
    """Return the environment in which Python imports `consensual` from that folder."""
    path = os.pathsep.join(map(str, dict.fromkeys([folder, ROOT])))
    return {'PYTHONPATH': path, 'PYTHONSAFEPATH': '1'}  # not from the working directory


PRESENT = code_in(ROOT)


def code_of(version: str) -> Code:
    """Return the environment for a version such as '0.17'. See `check_out` for a missing commit."""
    folder = package_of(version)
    code = code_in(folder)
    program = [sys.executable, '-c', 'import consensual; print(consensual.__file__)']
    found = subprocess.run(
        program, env=os.environ | code, capture_output=True, text=True, check=True
    )
    assert Path(found.stdout).is_relative_to(folder)
    return code

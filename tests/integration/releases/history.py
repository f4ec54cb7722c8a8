"""`extract`: the code of an earlier release, from the history of this repository."""

import io
import subprocess
import tarfile
from pathlib import Path

ROOT = Path(__file__).parents[3]


def extract(commit: str, folder: Path) -> None:
    """Write the package `consensual`, as it was in a commit, to a folder.

    Raises `OSError` if git is not installed, and `CalledProcessError` if the commit is not there,
    as in a shallow clone.
    """
    archive = subprocess.run(
        ['git', 'archive', commit, 'consensual'],  # noqa: S607 - found by PATH, as in a shell
        cwd=ROOT,
        capture_output=True,
        check=True,
    ).stdout
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(folder, filter='data')

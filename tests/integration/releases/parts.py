"""`python -m tests.integration.releases.parts 0.26`: freeze what `office` stores with a release.

CI replays the frozen data, so it covers each protocol version without the code of its release. Run
this once for a release that opens a protocol version or adds a collection, and add the checksum
that it prints to `releases.toml`.
"""

import hashlib
import json
import sys
import tarfile
from pathlib import Path
from shutil import copy, copytree
from tempfile import TemporaryDirectory
from typing import Any

from tests.support.history import package_of, run_with

OFFICE = Path(__file__).with_name('office.py')
FORMS = {'log': ('write', 'write_more'), 'snapshot': ('write', 'snapshot', 'write_more')}
READING = 'replicas', 'trail', 'look', 'go_on'


def run_office(code: Path, data: Path, *steps: str, office: Path = OFFICE) -> dict[str, Any]:
    """Run steps of `office` with the package in the folder `code`; return what each has seen."""
    return json.loads(run_with(code, office, data, *steps))


def write_parts(version: str, form: str, folder: Path) -> None:
    """Write `data` into a folder, and `seen.json` with what the release sees in `READING`.

    The folder also gets `office.py`, because a node refuses to replay its log with an edited class.
    """
    code, data = package_of(version), folder / 'data'
    folder.mkdir()
    office = Path(copy(OFFICE, folder))
    at_the_end = run_office(code, data, *FORMS[form], 'look', office=office)['look']
    with TemporaryDirectory() as name:
        seen = run_office(code, copytree(data, Path(name, 'copy')), *READING, office=office)
    assert seen['trail']
    assert seen['look'] == at_the_end
    assert (seen['look']['is locked'], seen['go_on']['is locked']) == (True, False)
    (folder / 'seen.json').write_text(json.dumps(seen), encoding='utf-8')


def archive_of(version: str) -> Path:
    """Return the frozen data of a release, which have a folder for each of `FORMS`."""
    return Path(__file__).with_name('frozen_parts') / f'{version}.tar.gz'


def checksum_of(version: str) -> str:
    """Return the SHA-256 of that file."""
    return hashlib.sha256(archive_of(version).read_bytes()).hexdigest()


def main(version: str) -> None:
    """Write the archive, and print its checksum."""
    with TemporaryDirectory() as name:
        for form in FORMS:
            write_parts(version, form, Path(name, form))
        with tarfile.open(archive_of(version), 'x:gz') as archive:
            for form in FORMS:
                archive.add(Path(name, form), form)
    print(f"parts = '{checksum_of(version)}'")  # noqa: T201 - its task


if __name__ == '__main__':
    main(sys.argv[1])

"""`python -m tests.integration.releases.write 2`: write the data of a release with its own code.

The code comes from the history of this repository, by the commit in `releases.toml`. Run this once,
when a release is complete, and add the checksum that it prints. The data never change afterwards.
"""

import hashlib
import os
import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.history import ROOT, extract, read_releases


def main(number: int) -> None:
    """Write the data to an archive, and print its checksum."""
    with TemporaryDirectory() as folder:
        code, data = Path(folder, 'code'), Path(folder, 'data')
        extract(read_releases()[number]['version'], code)
        data.mkdir()
        subprocess.run(
            [
                sys.executable,
                '-P',
                '-m',
                f'tests.integration.releases.write_{"data" if number else "0"}',
                data,
            ],
            env={**os.environ, 'PYTHONPATH': os.pathsep.join([str(code), str(ROOT)])},
            cwd=folder,  # in the repository, `python -m consensual` would run the present code
            check=True,
        )
        with tarfile.open(archive_of(number), 'x:gz') as archive:
            for path in data.iterdir():
                archive.add(path, path.name)
    print(f"data = '{checksum_of(number)}'")  # noqa: T201 - its task


def archive_of(number: int) -> Path:
    """Return the file with the data of a release."""
    return Path(__file__).with_name(f'{number}.tar.gz')


def checksum_of(number: int) -> str:
    """Return the SHA-256 of that file."""
    return hashlib.sha256(archive_of(number).read_bytes()).hexdigest()


if __name__ == '__main__':
    main(int(sys.argv[1]))

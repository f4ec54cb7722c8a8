"""The stored data of earlier releases."""

import tarfile
from pathlib import Path

from tests.integration.releases.write import archive_of
from tests.support.history import read_releases

RELEASES = {number: it for number, it in read_releases().items() if 'data' in it}


def unpack(number: int, folder: Path) -> None:
    with tarfile.open(archive_of(number)) as archive:
        archive.extractall(folder, filter='data')

"""A node keeps running while its application has used up all file descriptors."""

import os
import subprocess
import sys

import pytest

from tests.support.history import ROOT

pytestmark = pytest.mark.skipif(os.name != 'posix', reason='needs ulimit')


@pytest.mark.parametrize('kind', ['node', 'cluster'])
def test_node_writes_takes_snapshots_and_stops_without_a_free_descriptor(tmp_path, kind):
    limited = '/bin/sh', '-c', 'ulimit -n 128 && exec "$@"', 'sh'
    program = sys.executable, '-m', 'tests.integration.storage.without_descriptors'
    subprocess.run([*limited, *program, tmp_path, kind], cwd=ROOT, check=True, timeout=120)

"""`python -m benchmarks crowds`, with small crowds."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


@pytest.mark.long
def test_crowds_are_served_before_and_after_a_failover(tmp_path: Path) -> None:
    """The times are not checked, because the machine may be busy."""
    result = subprocess.run(
        [
            *(sys.executable, '-m', 'benchmarks', 'crowds', '--directory', str(tmp_path)),
            *('--share', '0.01', '--commands', '500'),
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=240,
        check=False,
    )
    for crowd in ('100 watchers', '10 clients', '50 sequence', '100 locks', '20000 commands'):
        assert f'{crowd}: ' in result.stdout, result.stderr
    assert 'MB after half' not in result.stdout

"""The limits of cgroups that only some platforms set."""

import sys
from pathlib import Path

import pytest

from consensual._host.resources import measure_memory_use

LIMIT, UNLIMITED = 16 << 20, 9223372036854771712


@pytest.mark.skipif(sys.platform == 'win32', reason='Windows has no such limits')
@pytest.mark.parametrize(
    ('cgroup', 'files'),
    [
        ('0::/a', {'a/memory.high': LIMIT, 'a/memory.max': 'max'}),
        ('0::/a/b', {'a/memory.high': LIMIT, 'a/b/memory.max': 2 * LIMIT}),
        ('0::/', {'memory.high': 2 * LIMIT, 'memory.max': LIMIT}),
        (
            '4:memory:/ecs/task/container',
            {
                'memory/memory.limit_in_bytes': UNLIMITED,
                'memory/memory.stat': f'rss 4096\nhierarchical_memory_limit {LIMIT}\ntotal_rss 1',
            },
        ),
        (
            '4:memory:/a/b',
            {'memory/a/b/memory.stat': 'rss 4096', 'memory/a/memory.limit_in_bytes': LIMIT},
        ),
    ],
    ids=['throttled', 'throttled ancestor', 'killed first', 'hidden ancestor', 'no statistics'],
)
def test_lowest_limit_of_all_cgroups_counts(
    cgroup: str, files: dict[str, int | str], tmp_path: Path
) -> None:
    contents = {f'sys/fs/cgroup/{name}': text for name, text in files.items()}
    for name, text in (contents | {'proc/self/cgroup': cgroup}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f'{text}\n')
    assert measure_memory_use(tmp_path) == (LIMIT, 0.0)

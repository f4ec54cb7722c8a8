"""`python -m benchmarks queue` runs. Times are not checked, because the machine may be busy."""

import re
from pathlib import Path

import pytest

from benchmarks import queue


@pytest.mark.long
def test_queue_benchmark_measures_both_forms(tmp_path: Path, capsys) -> None:
    options = '--systems consensual --runs 1 --seconds 0.01 --workers 2 --clients 8 --samples 3'
    assert queue.main([*options.split(), '--directory', str(tmp_path)]) == 0
    output = capsys.readouterr().out
    assert re.search(r'consensual, work, put_many \| [0-9]', output)
    rows = re.findall(r'^\| consensual, (take|work) \| [0-9]', output, re.MULTILINE)
    assert rows == ['take', 'work'] * len(queue.TABLES)


@pytest.mark.long
@pytest.mark.parametrize('item', ['Pydantic', 'Any', 'webhook'])
def test_queue_benchmark_measures_whole_jobs_with_an_item(
    item: str, tmp_path: Path, capsys
) -> None:
    options = ['--systems', f'consensual {item}', '--runs=1', '--seconds=0.01', '--workers=2']
    assert queue.main([*options, '--directory', str(tmp_path)]) == 0
    rows = re.findall(rf'consensual {item}, (.+) \| [0-9]', capsys.readouterr().out)
    assert rows == ['work', 'work, put_many']

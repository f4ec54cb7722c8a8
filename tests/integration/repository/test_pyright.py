"""pyright, which many editors run, accepts the programs that a new user copies first."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.pages import ROOT, apply_diff, blocks, write_file

PAGES = [
    ROOT / 'README.md',
    ROOT / 'docs' / 'index.md',
    ROOT / 'docs' / 'guides' / 'transport.md',
    *sorted((ROOT / 'docs' / 'tutorial').glob('*.md')),
]
MISTAKE = """# mistake.py
from consensual.collections import Queue

async def put(numbers: Queue[int]) -> None:
    await numbers.put('one')
"""
"""Shows that pyright has found the types of the package."""


@pytest.mark.long
def test_pyright_accepts_the_programs_that_users_copy_first(tmp_path: Path) -> None:
    for page in PAGES:
        folder = tmp_path / page.stem
        folder.mkdir()
        for language, block in blocks(page.read_text(encoding='utf-8')):
            if language == 'python' and not block.startswith('# from '):
                write_file(block, folder)
            elif language == 'diff':
                apply_diff(folder, block)
    write_file(MISTAKE, tmp_path)
    (tmp_path / 'pyrightconfig.json').write_text(json.dumps({'extraPaths': [str(ROOT)]}))
    # With --outputjson, pyright does not ask PyPI for a newer version.
    command = sys.executable, '-m', 'pyright', '--outputjson', '--pythonpath', sys.executable
    done = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, timeout=300, check=False)
    report = json.loads(done.stdout)
    findings = report['generalDiagnostics']
    text = '\n'.join(f'{each["file"]}: {each["message"]}' for each in findings)
    assert [Path(each['file']).name for each in findings] == ['mistake.py'], text
    assert findings[0]['rule'] == 'reportArgumentType'
    assert report['summary']['filesAnalyzed'] == len([*tmp_path.rglob('*.py')])

"""The test of a FastAPI service in docs/tutorial/testing.md passes."""

import re
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.pages import ROOT, blocks, run, write_file

PAGE = (ROOT / 'docs' / 'tutorial' / 'testing.md').read_text(encoding='utf-8')
FILE = re.compile(r'^    # \w+\.py\n(?:(?:    .*)?\n)+', re.MULTILINE)
"""An indented file. The test of the whole page does not need it, nor `httpx2`."""


@pytest.mark.more
@pytest.mark.skipif(find_spec('httpx2') is None, reason='TestClient needs httpx2')
def test_service_of_the_page_passes_its_test(tmp_path: Path) -> None:
    (counter,) = (block for _, block in blocks(PAGE) if block.startswith('# counter.py'))
    for text in (counter, *FILE.findall(PAGE)):
        write_file(
            re.sub('^    ', '', text, flags=re.MULTILINE) if text[0] == ' ' else text, tmp_path
        )
    assert ' 2 passed' in run('python -m pytest test_service.py', tmp_path)

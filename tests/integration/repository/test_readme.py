"""The program in README.md is one that other tests run, and its links refer to existing files."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
README = ROOT / 'README.md'


def test_first_program_is_that_of_the_quick_start() -> None:
    """`test_docs` runs that one."""
    blocks = [
        path.read_text(encoding='utf-8').split('```')[1]
        for path in (README, ROOT / 'docs' / 'index.md')
    ]
    assert blocks[0] == blocks[1]
    assert 'Cluster(' in blocks[0]


def test_links_in_the_readme_refer_to_existing_files() -> None:
    targets = re.findall(r'\]\((?!http)([^)#]+)\)', README.read_text(encoding='utf-8'))
    assert targets
    assert [target for target in targets if not (ROOT / target).exists()] == []

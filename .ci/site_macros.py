"""Shows files from outside of docs/ as pages of the site: `{{ embed('CHANGELOG.md') }}`."""

import re
from base64 import b64encode
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[1]


def embed(name: str) -> str:
    """Return a Markdown file of the repository, with its links adjusted for docs/project/."""
    path = ROOT / name

    def inline_picture(link: re.Match[str]) -> str:
        picture = b64encode((path.parent / link[1]).read_bytes()).decode()
        return f'](data:image/svg+xml;base64,{picture})'

    text = path.read_text(encoding='utf-8')
    text = re.sub(r'\]\(([\w-]+\.svg)\)', inline_picture, text)  # the build copies only docs/
    text = text.replace('](benchmarks/results.md', '](benchmarks.md')
    return re.sub(r'\]\((?:\.\./)?docs/', '](../', text)


def define_env(env: Any) -> None:
    """Register the macro. Zensical calls this."""
    env.macro(embed)

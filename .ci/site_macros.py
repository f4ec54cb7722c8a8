"""Shows files from outside of docs/ as pages of the site: `{{ embed('CHANGELOG.md') }}`."""

import re
from base64 import b64encode
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[1]
LANGUAGES = {'.py': 'python', '.ipynb': 'json', '.yml': 'yaml'}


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


def show_examples() -> str:
    """Return the README of the examples, and then all files of `examples` and `deploy`.

    The anchor of a file or directory is its path, which is what `site_links.py` links to.
    """
    readme = re.sub(r'\]\((\w[\w./]+)\)', r'](#examples/\1)', embed('examples/README.md'))
    sections = [readme.replace('# Examples\n', '# Examples {#examples/README.md}\n', 1)]
    paths = [*ROOT.glob('examples/**/*'), *ROOT.glob('deploy/*')]
    files = sorted(path.relative_to(ROOT) for path in paths if path.suffix in LANGUAGES)
    for folder in dict.fromkeys(sorted(file.parent for file in files)):
        sections.append(f'## `{folder.as_posix()}` {{#{folder.as_posix()}}}')
        for file in files:
            if file.parent == folder:
                text = (ROOT / file).read_text(encoding='utf-8')
                sections.append(f'### `{file.name}` {{#{file.as_posix()}}}')
                sections.append(f'````{LANGUAGES[file.suffix]}\n{text}````')
    return '\n\n'.join(sections)


def define_env(env: Any) -> None:
    """Register the macros. Zensical calls this."""
    env.macro(embed)
    env.macro(show_examples)

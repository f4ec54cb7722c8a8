"""`follow`: does what a page of the documentation tells its reader to do.

- A `python` block is written to a file. Its first line is the name of the file, as in `# name.py`.
- One that begins with `# from examples/name.py` is cut from that program, which other tests run.
- A `diff` block changes a file. Its first line is `--- ` and the name of the file.
- The commands of a `console` block are run, and their output is compared with that on the page.

Indented blocks need other programs or hosts. `fragment` returns one to the test that has those.

On the page, some parts of the output match other texts, too:

- `…` matches any text within a line. A line that contains only `…` matches any number of lines.
- A number with a decimal point, or with three or more digits, matches any number.
- One or more spaces match one or more spaces.
"""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from textwrap import dedent

import pytest

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r'^```(\w+)\n(.*?)^```$', re.MULTILINE | re.DOTALL)
"""A code block: its language and its text."""

PYTEST_OPTIONS = '-p no:cacheprovider', '-W error', '-o asyncio_default_fixture_loop_scope=function'
"""Write no cache, and fail on warnings. Without the last option, pytest-asyncio warns itself."""

COMMAND_TIMEOUT = 60
"""Seconds after which a command of a page fails."""

CARET_LINES = re.compile(r'^(?:E +)? *\^+\n', re.MULTILINE)
"""Lines of a traceback that mark a part of the line above. Only later Pythons print them."""


def follow(text: str, folder: Path) -> list[str]:
    """Follow a page in a folder; return the commands that were run."""
    ran: list[str] = []
    for language, block in blocks(text):
        match language:
            case 'python' if block.startswith('# from '):
                check_excerpt(block)
            case 'python':
                write_file(block, folder)
            case 'diff':
                apply_diff(folder, block)
            case 'console':
                for command, expected in commands(block):
                    ran.append(command)
                    output = run(command, folder)
                    assert pattern_of(expected).fullmatch(output), f'$ {command}\n{output}'
            case _:
                pytest.fail(f'{language!r} is not python, diff or console: {block}')
    return ran


def check_excerpt(block: str) -> None:
    """Check that each paragraph of a block is in the file that it names, apart from indentation."""
    header, _, code = block.partition('\n')
    source = (ROOT / header.removeprefix('# from ')).read_text(encoding='utf-8')
    for paragraph in code.split('\n\n'):
        assert ' '.join(paragraph.split()) in ' '.join(source.split()), f'{header}\n{paragraph}'


def write_file(block: str, folder: Path) -> None:
    """Write the file that a `python` block shows."""
    name = re.match(r'# ([\w.]+)\n', block)
    assert name is not None, f'the first line is not a file name, as in "# name.py": {block}'
    (folder / name[1]).write_text(block, encoding='utf-8')


def environment() -> dict[str, str]:
    """Return the environment variables of a user who installed the package and pytest-asyncio."""
    # Load only the plugins that such a user has, not all those of the developer.
    plugins = '-p pytest_asyncio.plugin', '-p consensual.testing.plugin'
    kept = {name: value for name, value in os.environ.items() if not name.startswith('PYTEST')}
    return kept | {
        'PATH': f'{Path(sys.executable).parent}{os.pathsep}{os.environ["PATH"]}',
        'PYTHONPATH': str(ROOT),
        'PYTHONIOENCODING': 'utf-8',
        'PYTEST_DISABLE_PLUGIN_AUTOLOAD': '1',
        'PYTEST_ADDOPTS': ' '.join([*plugins, *PYTEST_OPTIONS]),
    }


def blocks(text: str) -> list[tuple[str, str]]:
    """Return the language and the text of each block of a page."""
    return BLOCK.findall(text)


def fragments(page: str) -> list[str]:
    """Return the indented blocks of a page, such as `operations/deploy`."""
    prose = BLOCK.sub('', (ROOT / 'docs' / f'{page}.md').read_text(encoding='utf-8'))
    return [dedent(block) for block in re.findall(r'\n\n((?:\n? {4}.*\n)+)', prose)]


def fragment(page: str, beginning: str) -> str:
    """Return the only indented block of a page that begins so."""
    (block,) = (block for block in fragments(page) if block.startswith(beginning))
    return block


def commands(text: str) -> Iterator[tuple[str, str]]:
    """Yield the commands of a console block, each with the expected output."""
    for part in re.split(r'^\$ ', text, flags=re.MULTILINE)[1:]:
        command, _, output = part.partition('\n')
        yield command, output


def pattern_of(output: str) -> re.Pattern[str]:
    """Return a pattern that matches all outputs that the page allows."""
    return re.compile(''.join(map(pattern_of_line, output.splitlines())))


def pattern_of_line(line: str) -> str:
    """Return the pattern for one line of output; see the rules at the top of this module."""
    if line == '…':
        return '(?:.*\n)*?'
    pattern = ''
    for part in re.findall(r'…| +|\d+\.\d+|\d{3,}|[^… \d]+|\d+', line):
        match part:
            case '…':
                pattern += '.*'
            case _ if part.isspace():
                pattern += ' +'
            case _ if re.fullmatch(r'\d+\.\d+|\d{3,}', part):
                pattern += r'\d+(?:\.\d+)?'
            case _:
                pattern += re.escape(part)
    return pattern + ' *\n'


def run(command: str, folder: Path) -> str:
    """Run a command in a shell; return its output, including that on stderr."""
    done = subprocess.run(  # noqa: S602 - the page's own commands
        command,
        shell=True,
        cwd=folder,
        env=environment() | {'PATH': f'{script_folder(folder)}{os.pathsep}{environment()["PATH"]}'},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        encoding='utf-8',
        timeout=COMMAND_TIMEOUT,
        check=False,
    )
    return CARET_LINES.sub('', done.stdout)


def script_folder(folder: Path) -> Path:
    """Return a folder with the command `consensual`, as if the package had been installed."""
    path = folder / '.bin' / 'consensual'
    if not path.exists():
        path.parent.mkdir()
        path.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m consensual "$@"\n')
        path.chmod(0o755)
    return path.parent


def apply_diff(folder: Path, diff: str) -> None:
    """Change a file as the diff says. The old lines must be in the file exactly once."""
    header, *lines = diff.splitlines()
    path = folder / header.removeprefix('--- ')
    before = '\n'.join(line[1:] for line in lines if not line.startswith('+'))
    after = '\n'.join(line[1:] for line in lines if not line.startswith('-'))
    text = path.read_text(encoding='utf-8')
    assert text.count(before) == 1, diff
    path.write_text(text.replace(before, after), encoding='utf-8')


@contextmanager
def processes_ended(folder: Path) -> Iterator[Path]:
    """Yield the folder; at the end, kill the processes whose ids are in its `*.pid` files."""
    yield folder
    for path in folder.glob('*.pid'):
        with suppress(ProcessLookupError):
            os.kill(int(path.read_text()), signal.SIGKILL)

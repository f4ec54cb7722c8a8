"""The examples are listed in examples/README.md, and print what it shows."""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from threading import Timer
from typing import Self

import pytest
from yarl import URL

from consensual import BlockingCluster
from consensual.collections import Counter
from consensual.testing.free_ports import free_url
from tests.support.pages import (
    COMMAND_TIMEOUT,
    ROOT,
    environment,
    follow,
    processes_ended,
    run_shell,
)

EXAMPLES = ROOT / 'examples'
PROGRAMS = sorted([*EXAMPLES.rglob('*.py'), *EXAMPLES.rglob('*.ipynb')])
README = (EXAMPLES / 'README.md').read_text(encoding='utf-8')
SECTIONS = dict(re.findall(r'^## ([^\n]*)\n(.*?)(?=^## |\Z)', README, re.MULTILINE | re.DOTALL))
SECTIONS_WITH_COMMANDS = {title: text for title, text in SECTIONS.items() if '```console' in text}


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    """Yield a folder with a copy of the examples."""
    for program in PROGRAMS:
        copy = tmp_path / program.relative_to(EXAMPLES)
        copy.parent.mkdir(exist_ok=True)
        shutil.copy(program, copy)
    with processes_ended(tmp_path):
        yield tmp_path


@pytest.mark.more
@pytest.mark.parametrize('title', SECTIONS_WITH_COMMANDS)
def test_example_prints_what_the_readme_shows(title: str, folder: Path) -> None:
    follow(SECTIONS_WITH_COMMANDS[title], folder)


def test_readme_links_each_example_once() -> None:
    linked = re.findall(r'\]\((\w[\w./]+)\)', README)
    assert sorted(EXAMPLES / link for link in linked) == PROGRAMS


def test_how_to_guides_show_the_examples_as_they_are() -> None:
    """The guides contain copies, so that they can be read in the repository."""
    block = re.compile(r'^```python\n# ([\w.]+)\n(.*?)^```$', re.MULTILINE | re.DOTALL)
    folder = ROOT / 'docs' / 'guides'
    guides = folder.glob('*.md')
    shown = dict(found for guide in guides for found in block.findall(guide.read_text('utf-8')))
    copies = [program for program in PROGRAMS if program.name in shown]
    assert copies
    assert [each.name for each in copies if shown[each.name] != each.read_text('utf-8')] == []


@pytest.mark.more
@pytest.mark.parametrize(('latest_token', 'status', 'lines'), [(0, 0, 2), (10**9, 1, 1)])
def test_lock_file_exits_with_0_only_if_it_has_added_its_line(
    latest_token: int, status: int, lines: int, folder: Path
) -> None:
    ledger, url = folder / 'ledger.txt', free_url()
    ledger.write_text(f'{latest_token} is the token of line 1\n', encoding='utf-8')
    with BlockingCluster(url, peers=[url], state=Counter(), data=None):
        done = run_shell(f'python lock_file.py ledger.txt {url}', folder)
    assert (done.returncode, ledger.read_text('utf-8').count('\n')) == (status, lines), done.stdout


class ChatUser:
    """A process of the chat example, with its input and output."""

    def __init__(self, name: str, url: URL, *member: URL) -> None:
        self.name = name
        self._process = subprocess.Popen(
            [sys.executable, EXAMPLES / 'chat.py', name, str(url), *map(str, member)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding='utf-8',
            env=environment(),
        )
        self._watchdog = Timer(COMMAND_TIMEOUT, self._process.kill)

    def __enter__(self) -> Self:
        self._watchdog.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._watchdog.cancel()
        self._process.kill()
        self._process.communicate()

    def say(self, text: str) -> str:
        """Type a line; return the line that all users must see."""
        assert self._process.stdin is not None
        self._process.stdin.write(f'{text}\n')
        self._process.stdin.flush()
        return f'{self.name}: {text}'

    def see(self) -> str:
        """Return the next line of output, or '' if there is none within the time limit."""
        assert self._process.stdout is not None
        return self._process.stdout.readline().rstrip('\n')

    def leave(self) -> tuple[int, str]:
        """Close the input; return the exit status, and the output that was not read."""
        rest, _ = self._process.communicate(timeout=COMMAND_TIMEOUT)
        return self._process.returncode, rest


@pytest.mark.more
def test_chat_shows_all_users_the_same_lines() -> None:
    """A new user sees earlier lines, and the chat continues after the first user has left."""
    urls = [free_url(), free_url()]
    with ExitStack() as users:
        ann = users.enter_context(ChatUser('ann', urls[0]))
        hello = ann.say('is anybody there?')
        assert ann.see() == hello
        bob = users.enter_context(ChatUser('bob', urls[1], urls[0]))
        assert bob.see() == hello
        answer = bob.say('I am')
        assert [ann.see(), bob.see()] == [answer, answer]
        assert ann.leave() == (0, '')
        assert bob.say('are you?') == bob.see()
        assert bob.leave() == (0, '')

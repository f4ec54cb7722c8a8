"""The progress of long commands: shown only on a terminal."""

import io
import json
import sys
from threading import Event

import pytest

from consensual.cli import terminal


class Screen(io.StringIO):
    """Standard error that may be a terminal. `has_text` is set by the first output."""

    def __init__(self, *, is_terminal: bool) -> None:
        super().__init__()
        self.is_terminal = is_terminal
        self.has_text = Event()

    def isatty(self) -> bool:
        return self.is_terminal

    def write(self, text: str) -> int:
        self.has_text.set()
        return super().write(text)


@pytest.mark.parametrize(
    ('encoding', 'text'),
    [
        ('utf-8', r'{"10\u00a0km": "é 日 \u007f \u009b2J \u202e \n"}'),
        ('ascii', r'{"10\u00a0km": "\u00e9 \u65e5 \u007f \u009b2J \u202e \n"}'),
    ],
)
def test_json_keeps_its_value_without_characters_that_control_a_terminal(
    encoding: str, text: str
) -> None:
    value = {'10\xa0km': 'é 日 \x7f \x9b2J \u202e \n'}
    shown = terminal.printable_json(json.dumps(value, ensure_ascii=False), encoding)
    assert shown == text
    assert json.loads(shown) == value


def test_progress_is_shown_on_a_terminal_and_cleared(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = Screen(is_terminal=True)
    monkeypatch.setattr(sys, 'stderr', screen)
    monkeypatch.setattr(terminal, 'INTERVAL', 0.001)
    with terminal.progress(lambda: '7 records'):
        assert screen.has_text.wait(timeout=20)
    assert '7 records' in screen.getvalue()
    assert screen.getvalue().endswith('\r\x1b[K')


def test_progress_is_not_written_to_a_file(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = Screen(is_terminal=False)
    monkeypatch.setattr(sys, 'stderr', screen)
    with terminal.progress(lambda: '7 records'):
        pass
    assert screen.getvalue() == ''

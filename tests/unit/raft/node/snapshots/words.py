"""A state machine whose captures a test controls."""

import asyncio
import os
from collections.abc import Callable, Generator, Iterator
from typing import Any

from msgspec import json

from consensual.raft.interfaces import MachineHooks
from consensual.raft.large_state.chunks import Batches, Divided


class Words:
    """A state machine with views. Its state also says which process has begun to read it.

    on_line: called before each word is read or restored.
    """

    def __init__(self) -> None:
        self.words: list[str] = []
        self.processors = {'say': self.say}
        self.consensual_hooks = MachineHooks(view=self.view)
        self.on_line: Callable[[], Any] = lambda: None
        self.is_being_read = asyncio.Event()

    def say(self, word: str) -> None:
        self.words.append(word)

    def reset(self) -> None:
        self.words = []

    def snapshot(self) -> Any:
        return self.view().join()

    def restore(self, value: Any) -> None:
        raise AssertionError(f'{value} must be restored in steps')

    def view(self) -> Divided:
        self.is_being_read.set()
        return Divided(words=Batches(self._texts(), is_dict=False))

    def _texts(self) -> Iterator[bytes]:
        yield json.encode([os.getpid()])
        for word in self.words:
            self.on_line()
            yield json.encode([word])

    def restore_in_steps(self, value: Any) -> Generator[None, None, None]:
        words: list[str] = []
        for text in value['words'].texts:
            self.on_line()
            words += json.decode(text)
            yield
        self.words = words[1:]

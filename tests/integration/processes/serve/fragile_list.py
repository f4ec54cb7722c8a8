"""A state machine whose command can fail in one process only."""

import os


class FragileList:
    """A list of words. Adding 'large' raises while the file `$SHORT_OF_MEMORY` exists."""

    def __init__(self):
        self.words = []
        self.processors = {'add': self.add}
        self.queries = {'words': lambda _: [*self.words]}

    def add(self, word):
        if word == 'large' and os.path.exists(os.environ['SHORT_OF_MEMORY']):  # noqa: PTH110
            raise MemoryError
        self.words.append(word)

    def snapshot(self):
        return self.words

    def restore(self, value):
        self.words = value

    def reset(self):
        self.words = []

"""A program like the README's, for the tests of recoveries: `python -m … DIRECTORY URL PEER…`.

Environment variables:

    INSTEAD   a file with lines to run instead of `async with cluster`
    BUG       `differs`: `add` is not deterministic. `corrected`: a negative count raises, and no
              longer ends the process
"""

import ast
import asyncio
import os
import sys
from dataclasses import dataclass
from pathlib import Path

from consensual import Cluster, command

BUG = os.environ.get('BUG')
INSTEAD = Path(os.environ['INSTEAD']).read_text() if 'INSTEAD' in os.environ else ''


@dataclass
class Stock:
    apples: int = 0
    is_bruised: bool = False

    @command
    def add(self, count: int) -> int:
        if count < 0 and BUG == 'corrected':
            raise ValueError('negative count')
        if count < 0:
            os._exit(1)
        self.is_bruised = BUG == 'differs'
        self.apples += count
        return self.apples


async def main(directory: str, url: str, *peers: str) -> None:
    cluster = Cluster(url, peers=peers, state=Stock(), data=directory)
    if INSTEAD:
        code = compile(INSTEAD, 'the page', 'exec', ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        await eval(code, {'cluster': cluster})  # noqa: S307 - lines of the manual
        return
    async with cluster:
        await asyncio.Event().wait()


if __name__ == '__main__':
    asyncio.run(main(*sys.argv[1:]))

"""A pipeline of three queues. With `STAGE SECONDS URL…`, this module is the worker of one stage.

It uses only what release 4 has, so that its nodes and workers can run it, too.
"""

import asyncio
import logging
import sys
from dataclasses import dataclass, field

from consensual import Client
from consensual.collections import Queue

STAGES = 'fetch', 'convert', 'publish'

KEEP = 3600.0
"""Seconds for which results are kept: longer than any run."""

CONCURRENCY = 16


@dataclass
class Page:
    number: int
    text: str


@dataclass
class Pipeline:
    fetch: Queue[Page] = field(default_factory=Queue)
    convert: Queue[Page] = field(default_factory=Queue)
    publish: Queue[Page] = field(default_factory=Queue)


def result_of(page: Page) -> str:
    return f'{page.number}: {page.text[::4]}'


async def work(stage: str, seconds: float, urls: list[str]) -> None:
    """Pass each page on to the next stage, and print its number. A job takes so many seconds."""
    async with Client(urls) as client:
        pipeline = client.object(Pipeline)
        following = {'fetch': pipeline.convert, 'convert': pipeline.publish}.get(stage)

        async def handle(page: Page) -> str:
            await asyncio.sleep(seconds)
            if following is not None:
                await following.put(page, keep=KEEP)
            print('handled', page.number, flush=True)  # noqa: T201 - read by `Worker.handled`
            return result_of(page)

        await getattr(pipeline, stage).work(handle, CONCURRENCY)


if __name__ == '__main__':
    logging.basicConfig(format='%(levelname)s %(message)s')
    asyncio.run(work(sys.argv[1], float(sys.argv[2]), sys.argv[3:]))

"""The processes of the pipeline in `stages`, and how to see what they have done."""

import sys
from collections.abc import Sequence

from yarl import URL

from consensual.collections import QueueSizes
from tests.support.pipeline import stages
from tests.support.pipeline.stages import STAGES, Pipeline
from tests.support.processes.program import Program
from tests.support.processes.releases import Code

NODE_FLAGS = '--state-machine', f'{stages.__name__}:Pipeline'


class Worker(Program):
    """The worker of one stage, whose jobs take so many seconds."""

    def __init__(self, stage: str, seconds: float, urls: Sequence[URL], code: Code) -> None:
        command = [sys.executable, '-m', stages.__name__, stage, seconds, *urls]
        super().__init__(command, environment=code)

    @property
    def handled(self) -> list[int]:
        """The number of the page of each attempt that has succeeded."""
        return [int(line.split()[1]) for line in self.log if line.startswith('handled ')]


async def count_unfinished(pipeline: Pipeline) -> list[int]:
    """Return the jobs of each stage. Raises `AssertionError` if one has failed for good.

    Jobs only move on, and the stages are read in their order, so none is overlooked.
    """
    counts = []
    for stage in STAGES:
        queue = getattr(pipeline, stage)
        sizes: QueueSizes = await queue.sizes()
        assert not sizes.failed, f'{stage} has {sizes}: {(await queue.failures())[0].error}'
        counts.append(sizes.ready + sizes.delayed + sizes.taken)
    return counts


async def compare_states(url: URL) -> None:
    """Raise `AssertionError` unless `consensual verify` finds the same state on all members."""
    verify = await Program([sys.executable, '-m', 'consensual', 'verify']).start(
        '--node', url, '--timeout', 120
    )
    assert await verify.ended() == 0, verify.log

"""The session table keeps the error of a large command, but not its parameters."""

import pytest

from consensual.raft.errors import ProcessorFailed
from tests.support.cluster import NodeCluster
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


@pytest.mark.parametrize(('size', 'has_frames'), [(10, True), (100_000, False)])
async def test_only_a_small_failed_command_keeps_its_frames(size: int, has_frames: bool) -> None:
    async with NodeCluster('a') as cluster:
        with pytest.raises(ProcessorFailed) as failure:
            await cluster['a'].execute('fail', 'x' * size)
    assert isinstance(cause := failure.value.__cause__, ValueError)
    assert (cause.__traceback__ is not None) == has_frames

"""`Method`: the arguments of a call as JSON, and calls inside of a command."""

import pytest

from consensual.objects import command
from consensual.objects.methods import Method
from consensual.raft.errors import ProcessorFailed, WaitingInsideProcessor
from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import one_node


def left(_self: object, item: str, *, least: int = 0) -> int:
    """Return how many items are left, as the method of a replicated object."""
    return max(least, len(item))


def test_threads_may_make_the_first_call_at_the_same_time() -> None:
    """Since Python 3.12, each of them can compute the record type, and the last one is kept."""
    method = Method(left, is_command=False)
    assert bytes(method.pack(('apple',), {})) == b'{"item":"apple","least":0}'
    del method.arguments  # as if another thread computed it, too
    assert bytes(method.pack(('apple',), {'least': 1})) == b'{"item":"apple","least":1}'


class Plain:
    count: int = 0

    @command
    def add(self, count: int = 1) -> int:
        self.count += count
        return self.count


class Careful(Plain):
    @command
    def add_twice(self, *, is_nested: bool) -> int:
        if is_nested:
            self.add(2)  # type: ignore[unused-coroutine]
        self.count += 2
        return self.count


@pytest.mark.asyncio
@in_virtual_time[1]
async def test_call_of_another_command_fails_only_when_it_is_made() -> None:
    async with one_node(Careful()) as cluster:
        with pytest.raises(ProcessorFailed) as failure:
            await cluster.state.add_twice(is_nested=True)
        assert isinstance(failure.value.__cause__, WaitingInsideProcessor)
        assert await cluster.state.add_twice(is_nested=False) == 2

"""`Node.verify`: which members have another state than the others."""

import asyncio
from random import Random

import pytest

from consensual.raft import Node, Verification
from consensual.raft.errors import NotMember, SnapshotUnsupported
from tests.support.cluster import NodeCluster, join, names_of
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


class Dice:
    """Each command adds a random number, which is not the same on all nodes."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.numbers: list[int] = []
        self.processors = {'roll': lambda _: self.numbers.append(self.random.randrange(1000))}

    def snapshot(self) -> list[int]:
        return [*self.numbers]

    def restore(self, value: list[int]) -> None:
        self.numbers = [*value]

    def reset(self) -> None:
        self.numbers = []


def found(result: Verification) -> tuple[str, str, str]:
    """Return the names of the members that agree, that differ, and that were not compared."""
    missing = [each.url for each in result.unverified]
    return names_of(result.agreeing), names_of(result.differing), names_of(missing)


async def test_equal_copies_agree() -> None:
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('add', 1)
        for node in cluster.nodes.values():
            result = await node.verify()
            assert found(result) == ('abc', '', '')
            assert result.index <= node.status.applied_index


async def test_index_counts_each_command_of_a_batch_as_the_status_does() -> None:
    async with NodeCluster('a') as cluster:
        await asyncio.gather(*(cluster['a'].execute('add', number) for number in range(50)))
        index = cluster['a'].status.applied_index
        assert (await cluster['a'].verify()).index == index


@pytest.mark.parametrize(
    ('seeds', 'expected', 'text'),
    [
        ([1, 1, 2], ('ab', 'c', ''), 'The state of memory://c'),
        ([1, 2, 3], ('', 'abc', ''), 'no state has a majority'),
        ([1, 1, 2, 2], ('', 'abcd', ''), 'no state has a majority'),
    ],
)
async def test_only_the_state_of_a_majority_is_called_right(
    seeds: list[int], expected: tuple[str, str, str], text: str
) -> None:
    """The nodes roll dice with these seeds. Those that used other random numbers are named."""
    names = 'abcd'[: len(seeds)]
    async with NodeCluster('') as cluster:
        for name, seed in zip(names, seeds, strict=True):
            cluster.make(name, state_machine=Dice(seed))
        await join(cluster, names)
        await cluster['a'].execute('roll')
        result = await cluster['b'].verify()
        assert found(result) == expected
        assert text in str(result)


async def test_difference_is_logged_and_reported(caplog: pytest.LogCaptureFixture) -> None:
    async with NodeCluster('ab') as cluster:
        await cluster['a'].execute('add', 1)
        await cluster['b'].ensure_linearizable()
        cluster.ledgers['b'].entries.append('wrong')
        await cluster['a'].verify()
        assert '"Members with different states" in the manual' in caplog.text
        report = (await cluster['b'].operations.report_members())[cluster['a'].url]
        assert report.verification is not None
        assert len(report.verification['differing']) == 2
        # Equal states end the alarm, even if another member has compared them.
        cluster.ledgers['b'].entries.pop()
        await cluster['b'].verify()
        await cluster.until(lambda: cluster['a'].operations.latest_verification is None)
        report = (await cluster['b'].operations.report_members())[cluster['a'].url]
        assert report.verification is None


@pytest.mark.more
async def test_wrong_copy_is_replaced_as_the_documentation_says() -> None:
    async with NodeCluster('abc') as cluster:
        await cluster['a'].execute('add', 1)
        cluster.ledgers['c'].entries.append('wrong')
        assert found(await cluster['a'].verify()) == ('ab', 'c', '')
        url = cluster['c'].url
        assert await cluster['a'].detach_nodes([url]) is None
        await cluster.until(lambda: cluster['c'].status.role == 'detached')
        await cluster['c'].operations.reset()
        assert await cluster['a'].attach_nodes([url]) is None
        assert found(await cluster['a'].verify()) == ('abc', '', '')


@pytest.mark.more
async def test_member_that_does_not_answer_is_named() -> None:
    async with NodeCluster('abc') as cluster:
        await cluster['c'].stop()
        result = await cluster['a'].verify()
        assert found(result) == ('ab', '', 'c')
        assert result.unverified[0].reason == 'no reply (the node at memory://c is stopped)'


async def test_commands_after_the_compared_entry_do_not_count() -> None:
    """A slow member compares the same state, although the others have applied more commands."""
    async with NodeCluster('abc') as cluster:
        cluster.ledgers['c'].gate.clear()
        await cluster['a'].execute('add when open', 1)
        verifying = asyncio.create_task(cluster['a'].verify())
        for number in range(5):
            await cluster['a'].execute('add', number)
        assert cluster['c'].status.applied_index < cluster['a'].status.applied_index
        cluster.ledgers['c'].gate.set()
        assert found(await verifying) == ('abc', '', '')


async def test_restarted_node_does_not_copy_its_state_for_earlier_markers() -> None:
    async with NodeCluster('a') as cluster:
        for _ in range(3):
            await cluster['a'].verify()
        assert cluster.ledgers['a'].snapshots == 3
        await cluster.recover('a').execute('add', 1)
        assert cluster.ledgers['a'].snapshots == 0


async def test_errors_of_a_node_that_cannot_be_verified() -> None:
    async with NodeCluster('', idle='a') as cluster:
        with pytest.raises(NotMember):
            await cluster['a'].verify()
        node: Node = cluster.make('a', state_machine=None, processors={'add': print})
        with pytest.raises(SnapshotUnsupported):
            await node.verify()


async def test_replicas_count_for_no_majority_of_states() -> None:
    async with NodeCluster('a', idle='rs') as cluster:
        await cluster['a'].operations.attach_nodes(['memory://r', 'memory://s'], voter=False)
        for name in 'rs':
            cluster.ledgers[name].entries.append('wrong')
        result = await cluster['a'].verify()
        assert (result.agreeing, len(result.differing)) == ((cluster['a'].url,), 2)

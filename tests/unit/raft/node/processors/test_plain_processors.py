"""Handlers that nothing can undo run each command once, even if their node erases its log."""

import asyncio
import logging
from types import SimpleNamespace

import pytest

from consensual.raft import MessageKind, Node, ReceiverUnavailable, communication
from consensual.raft.errors import (
    AlreadyMember,
    InvalidParameters,
    NodeNotEmpty,
    NotMember,
    Overloaded,
)
from tests.support.cluster import NodeCluster, delay, url_of, urls_of
from tests.support.ledger import Ledger, LedgerWithoutSnapshots
from tests.support.limits import set_limits
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time

NUMBERS = [*range(12)]


@pytest.fixture(autouse=True)
def join_entry_by_entry(monkeypatch):
    set_limits(monkeypatch, attach_timeout=1, message_limit=1, in_flight_limit=1)


class Journal(LedgerWithoutSnapshots):
    """Also has a timer, and a command that records its whole context."""

    def __init__(self):
        super().__init__()
        self.processors['later'] = lambda seconds, *, context: context.call_later(seconds, 'look')

    def look(self, _, *, context):
        self.entries.append(context)


def plain(journal):
    return {'state_machine': None, 'processors': journal.processors}


def beside_a_machine(journal):
    return {'state_machine': journal, 'processors': {'audit': repr}}


def without_reset(journal):
    return {'state_machine': SimpleNamespace(processors=journal.processors)}


class Joins(NodeCluster):
    """`a` has applied `NUMBERS` in a cluster of its own. `b` and `c` are empty."""

    def __init__(self, kind=plain):
        super().__init__('', idle='abc')
        self.kind = kind

    def make(self, name, **options):
        journal = self.ledgers[name] = Journal()
        return super().make(name, **self.kind(journal), **options)

    async def __aenter__(self):
        await super().__aenter__()
        await self['a'].operations.solo()
        await self.add('a', NUMBERS)
        return self

    def seen(self, name):
        return self.ledgers[name].entries

    def problems(self, name):
        return [it.kind for it in self[name].problems() if it.kind in ('history', 'replay')]

    async def add(self, name, numbers):
        for number in numbers:
            await self[name].execute('add', number)

    def cut_at(self, count):
        """Cut `b` off once it knows that the log is committed up to there."""

        async def until_reached(deliver):
            if self['b'].status.commit_index < count:
                reply = await deliver()
                if self['b'].status.commit_index < count:
                    return reply
            raise ReceiverUnavailable('the link is cut')

        self.network.cut_off('b', fault=until_reached)

    async def interrupt(self, count=8):
        """Let a join of `b` fail at that index, and wait until it has erased its log."""
        self.cut_at(count)
        assert 'was dropped' in await self['a'].attach_nodes(urls_of('b'))
        self.network.heal()
        await self.until(lambda: self['b'].status.last_index == 0)

    async def attach(self, by='a'):
        await self[by].operations.attach_nodes(urls_of('b'))
        await self['b'].ensure_linearizable()

    async def fork(self):
        """Let `c` start a cluster with the log that `a` has now."""
        await self['a'].operations.attach_nodes(urls_of('c'))
        await self['c'].operations.leave()
        await self['c'].operations.solo()


@pytest.mark.parametrize('kind', [plain, beside_a_machine, without_reset])
async def test_dropped_learner_skips_what_it_has_applied(kind):
    async with Joins(kind) as cluster:
        await cluster.interrupt()
        assert 0 < len(cluster.seen('b')) < len(NUMBERS)
        await cluster.attach()
        assert (cluster.seen('b'), cluster.problems('b')) == (NUMBERS, [])


async def test_state_machine_with_reset_starts_again():
    async with Joins(lambda journal: {'state_machine': journal}) as cluster:
        await cluster.interrupt()
        assert cluster.seen('b') == []
        await cluster.attach()
        assert (cluster.seen('b'), cluster.ledgers['b'].resets) == (NUMBERS, 1)


async def test_state_machine_with_snapshots_starts_again_despite_further_processors():
    """A snapshot skips commands, so those processors must keep their effects in the machine."""
    async with Joins(lambda _: beside_a_machine(Ledger())) as cluster:
        await cluster.interrupt()
        assert cluster.seen('b') == []
        await cluster['a'].take_snapshot()
        await cluster.attach()
        assert (cluster.seen('b'), cluster.ledgers['b'].resets) == (NUMBERS, 1)


@pytest.mark.parametrize('second', [5, 8, 11])
async def test_join_can_be_interrupted_again(second):
    async with Joins() as cluster:
        await cluster.interrupt(8)
        await cluster.interrupt(second)
        await cluster.attach()
        assert cluster.seen('b') == NUMBERS


async def test_node_can_be_stopped_while_it_compares_the_logs():
    async with Joins() as cluster:
        await cluster.interrupt(8)
        cluster.cut_at(5)
        attaching = asyncio.create_task(cluster.attach())
        await cluster.until(lambda: cluster['b'].status.commit_index == 5)
        await cluster['b'].stop()
        await cluster['b'].start()
        cluster.network.heal()
        await attaching
        assert cluster.seen('b') == NUMBERS


@pytest.mark.parametrize('returns_early', [True, False])
async def test_batch_continues_after_the_handler_that_ran_during_the_erasure(returns_early):
    async with Joins() as cluster:
        a, gate = cluster['a'], cluster.ledgers['b'].gate
        actions = 'add', 'add when open', 'add', 'look'
        await asyncio.gather(*(a.execute(action, action) for action in actions))
        gate.clear()
        await cluster.interrupt(a.status.commit_index - 3)
        assert cluster.seen('b') == [*NUMBERS, 'add']
        if returns_early:
            gate.set()
        await a.operations.attach_nodes(urls_of('b'))
        gate.set()
        await cluster['b'].execute('look')
        assert cluster.seen('b') == cluster.seen('a')


async def test_timers_and_the_context_of_later_commands_are_kept():
    async with Joins() as cluster:
        a = cluster['a']
        await a.operations.attach_nodes(urls_of('c'))

        async def cause_downtime():
            cluster.network.cut_off('c')
            await cluster.until(lambda: not cluster.leaders)
            cluster.network.heal()
            await a.ensure_linearizable()

        await cause_downtime()
        await asyncio.gather(a.execute('later', 10), a.execute('look'))  # a batch
        await cause_downtime()
        await cluster.interrupt(a.status.commit_index)
        assert len(cluster.seen('a')) == len(NUMBERS) + 1
        await cluster.attach()
        await cluster.until(lambda: len(cluster.seen('a')) == len(NUMBERS) + 2)
        await cluster['b'].ensure_linearizable()
        before, after = cluster.seen('a')[-2:]
        assert 0 < before.downtime < after.downtime
        assert cluster.seen('b') == cluster.seen('a')


async def test_command_that_failed_only_on_this_node_stays_reported():
    async with Joins() as cluster:
        a = cluster['a']
        cluster.ledgers['b'].gate = SimpleNamespace(wait=None, set=list)  # the handler will raise
        await a.execute('add when open', 'lost')
        index = a.status.commit_index
        await cluster.until(lambda: a.status.commit_index > index)  # the record of its success
        await cluster.add('a', NUMBERS)
        await cluster.interrupt(a.status.commit_index)
        with pytest.raises(Overloaded, match='originally succeeded'):
            await cluster.attach()
        await cluster.until(lambda: cluster['b'].status.applied_index == a.status.commit_index)
        assert cluster.problems('b') == ['replay']


async def test_failure_from_before_the_erasure_is_still_disputed():
    async with Joins() as cluster:
        a = cluster['a']
        cluster.ledgers['b'].gate = SimpleNamespace(wait=None, set=list)  # the handler will raise
        await a.execute('add when open', 'lost')
        await cluster.interrupt(a.status.commit_index)
        await asyncio.sleep(5)  # meanwhile, `b` has no voter to ask
        await cluster.attach()
        await cluster.until(lambda: cluster['b'].status.obstacles)


async def test_requested_reset_starts_from_the_first_command():
    async with Joins() as cluster:
        await cluster.interrupt()
        await cluster['b'].operations.reset(cleared=True)
        cluster.seen('b').clear()
        await cluster.attach()
        assert cluster.seen('b') == NUMBERS


async def test_erasure_after_a_requested_one_is_not_requested():
    async with Joins() as cluster:
        await cluster['b'].operations.reset()
        await cluster.interrupt()
        await cluster.attach()
        assert cluster.seen('b') == NUMBERS


async def test_history_that_differs_only_after_the_last_command_is_the_same():
    async with Joins() as cluster:
        await cluster.fork()
        await cluster['a'].operations.solo()
        await cluster.interrupt(cluster['a'].status.commit_index)
        await cluster.attach(by='c')
        assert (cluster.seen('b'), cluster.problems('b')) == (NUMBERS, [])


async def test_learner_that_has_applied_no_command_can_join_any_cluster():
    async with Joins() as cluster:
        await cluster.interrupt(3)  # the entry that opens a session
        await cluster['c'].operations.solo()
        await cluster.add('c', [100])
        await cluster.attach(by='c')
        assert (cluster.seen('b'), cluster.problems('b')) == ([100], [])


@pytest.mark.parametrize('own', [[], [*range(200, 220)]], ids=['shorter', 'longer'])
async def test_other_history_is_replayed_but_not_served_until_a_reset(own, caplog):
    async with Joins() as cluster:
        b, lost = cluster['b'], [*range(100, 110)]
        await cluster.fork()
        await cluster.add('a', lost)
        await cluster.add('c', own)
        await cluster.interrupt(cluster['a'].status.commit_index)
        with pytest.raises(Overloaded, match=r'different history.*reset\(cleared=True\)'):
            await cluster.attach(by='c')
        await cluster.until(lambda: b.status.applied_index == cluster['c'].status.commit_index)
        assert cluster.seen('b') == NUMBERS + lost + NUMBERS + own
        (problem,) = (it for it in b.problems() if it.kind == 'history')
        errors = [it.getMessage() for it in caplog.records if it.levelno == logging.ERROR]
        assert errors == [str(problem)]
        await b.operations.leave()
        await b.stop()
        await b.start()  # the processors still have their state
        assert cluster.problems('b') == ['history']
        await b.operations.reset(cleared=True)
        assert cluster.problems('b') == []
        await cluster.attach(by='c')


async def test_state_machine_beside_processors_is_reset_for_another_history():
    async with Joins(beside_a_machine) as cluster:
        await cluster.interrupt()
        await cluster['b'].operations.solo()
        assert (cluster.seen('b'), cluster.problems('b')) == ([], ['history'])


async def test_user_accepts_the_state_of_two_histories():
    async with Joins() as cluster:
        await cluster.interrupt()
        await cluster['b'].operations.solo()
        with pytest.raises(Overloaded, match='accept_state'):
            await cluster.add('b', [100])
        await cluster['b'].operations.accept_state()
        await cluster.add('b', [101])
        assert (cluster.seen('b')[-1], cluster.problems('b')) == (101, [])


async def test_voter_with_an_old_copy_skips_what_it_has_replayed():
    async with Joins() as cluster:
        old = cluster.storages['a'].copy_after_crash()
        await cluster['a'].operations.attach_nodes(urls_of('bc'))
        await cluster['a'].operations.transfer_leadership(cluster['b'].url)
        await cluster.add('a', [100])
        cluster.crash('a')
        cluster.network.cut_off('a')
        await cluster.make('a', storage=old).start()
        await cluster.until(lambda: cluster.seen('a') == NUMBERS)
        cluster.network.heal()
        await cluster.until(lambda: 100 in cluster.seen('a'))
        assert (cluster.seen('a'), cluster.problems('a')) == ([*NUMBERS, 100], [])


async def test_slow_join_names_the_timeout_that_lets_it_finish():
    async with Joins() as cluster:
        cluster.network.add(delay(0.08), kinds=[MessageKind.APPEND_ENTRIES])
        assert 'a longer timeout' in await cluster['a'].attach_nodes(urls_of('b'), timeout=1)
        assert cluster.seen('b')
        await cluster.until(lambda: cluster['b'].status.last_index == 0)
        await cluster.attach()
        assert cluster.seen('b') == NUMBERS


async def test_early_retry_is_told_to_wait_and_not_to_reset():
    async with Joins() as cluster:
        cluster.cut_at(8)
        assert 'was dropped' in await cluster['a'].attach_nodes(urls_of('b'), timeout=0.5)
        cluster.network.heal()
        error = await cluster['a'].attach_nodes(urls_of('b'))
        assert 'operations.reset()' not in error
        assert 'about 1 s' in error
        await cluster.until(lambda: cluster['b'].status.last_index == 0, seconds=1)
        await cluster.attach()
        assert cluster.seen('b') == NUMBERS


async def test_learner_whose_cluster_is_gone_is_told_how_to_start_again():
    async with Joins() as cluster:
        b = cluster['b']
        cluster.cut_at(8)
        assert 'was dropped' in await cluster['a'].attach_nodes(urls_of('b'))
        await cluster['a'].operations.solo()
        cluster.network.heal()
        with pytest.raises(AlreadyMember, match=r'solo\(force=True\), and detach it'):
            await b.operations.reset()
        await b.operations.solo(force=True)
        await b.operations.leave()
        await b.operations.reset(cleared=True)
        cluster.seen('b').clear()
        await cluster.attach()
        assert cluster.seen('b') == NUMBERS


async def test_learner_whose_voter_was_replaced_and_erased_does_not_report_a_lost_quorum():
    async with Joins() as cluster:
        a, b = cluster['a'], cluster['b']
        cluster.cut_at(8)
        assert 'was dropped' in await a.attach_nodes(urls_of('b'))
        await a.operations.attach_nodes(urls_of('c'))
        await a.operations.leave()
        await a.operations.reset(cleared=True)
        await b.stop()
        await b.start()
        cluster.network.heal()
        await asyncio.sleep(5)
        (problem,) = (it for it in b.problems() if it.kind == 'leader')
        assert 'has not finished joining' in problem.text
        await cluster.attach(by='c')
        assert cluster.seen('b') == NUMBERS
        assert not [it for it in b.problems() if it.kind == 'leader']


@pytest.mark.parametrize('kind', [plain, beside_a_machine])
async def test_reset_is_refused_until_the_effects_are_cleared(kind):
    async with Joins(kind) as cluster:
        b = cluster['b']
        await cluster.attach()
        await b.operations.leave()
        last_index = b.status.last_index
        with pytest.raises(InvalidParameters, match='cleared=True'):
            await b.operations.reset()
        assert (b.status.last_index, cluster.seen('b')) == (last_index, NUMBERS)
        cluster.seen('b').clear()
        await b.operations.reset(cleared=True)
        await cluster.attach()
        assert cluster.seen('b') == NUMBERS


async def test_reset_needs_no_confirmation_before_the_first_command():
    async with Joins() as cluster:
        b = cluster['b']
        await b.operations.solo()
        await b.operations.leave()
        await b.operations.reset()
        await cluster.attach()
        assert cluster.seen('b') == NUMBERS


async def erase_by_a_second_detach(cluster):
    """Replace `b` by a node in memory, which applies all commands, and then calls detach twice."""
    journal = cluster.ledgers['b'] = Journal()
    node = Node.from_url(url_of('b'), sender=cluster.network.sender('b'), **plain(journal))
    cluster.receivers['b'].stop()
    cluster.nodes['b'] = node
    cluster.receivers['b'] = communication.Receiver(node, cluster.network.nodes)
    cluster.receivers['b'].start()
    await cluster.attach()
    assert [await node.detach(), await node.detach(), node.status.last_index] == [None, None, 0]
    return node


@pytest.mark.parametrize('voter', [True, False])
async def test_node_that_a_second_detach_has_erased_is_attached_only_once_it_is_cleared(voter):
    async with Joins() as cluster:
        b = await erase_by_a_second_detach(cluster)
        await b.stop()
        await b.start()
        with pytest.raises(NodeNotEmpty, match='reset'):
            await cluster['a'].operations.attach_nodes([b.url], voter=voter)
        with pytest.raises(InvalidParameters, match='cleared=True'):
            await b.operations.reset()
        assert cluster.seen('b') == NUMBERS
        cluster.seen('b').clear()
        await b.operations.reset(cleared=True)
        await cluster.attach()
        assert cluster.seen('b') == NUMBERS


async def test_node_that_a_second_detach_has_erased_does_not_form_a_cluster_from_its_peers():
    seen = []
    async with Node.from_url(
        'memory://a', processors={'add': seen.append}, peers=['memory://a']
    ) as a:
        await a.execute('add', 'old')
        assert [await a.detach(), await a.detach()] == [None, None]
        await a.stop()
        await a.start()
        with pytest.raises(NotMember):
            await a.execute('add', 'new')
        seen.clear()
        await a.operations.reset(cleared=True)
        await a.stop()
        await a.start()
        await a.execute('add', 'new')
        assert seen == ['new']


@pytest.mark.parametrize('erase', ['detach', 'reset'])
async def test_requested_erasure_is_logged(erase, caplog):
    caplog.set_level(logging.INFO)
    async with Node.from_url('memory://a') as a:
        await a.operations.solo()
        await a.operations.detach()
        assert 'erases' not in caplog.text
        await getattr(a.operations, erase)()
        assert caplog.text.count('erases') == 1


async def test_node_that_a_second_detach_has_erased_forms_a_cluster_only_once_it_is_cleared():
    async with Joins() as cluster:
        b = await erase_by_a_second_detach(cluster)
        with pytest.raises(NodeNotEmpty, match='cleared=True'):
            await b.operations.solo(force=True)
        assert b.status.role == 'detached'
        cluster.seen('b').clear()
        await b.operations.reset(cleared=True)
        await b.operations.solo()
        await b.operations.attach_nodes(urls_of('c'))
        await cluster['c'].execute('add', 'new')
        await b.ensure_linearizable()
        assert cluster.seen('b') == cluster.seen('c') == ['new']

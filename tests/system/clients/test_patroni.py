"""Patroni: its client of etcd keeps the state of a PostgreSQL cluster in the store.

`first` and `second` are two servers of the cluster. `operator` is `patronictl`, which reads from
the store itself, while the others read copies that they keep by watching it. PostgreSQL is not
needed. Each test has a PostgreSQL cluster of its own.
"""

import asyncio
import json
from collections import Counter
from collections.abc import Iterator
from functools import partial
from typing import Any
from uuid import uuid4

import pytest
import pytest_asyncio

from tests.support.processes.cluster import wait_until
from tests.system.clients.patroni_client import Patroni, running_patroni
from tests.system.clients.stores import Store

pytestmark = [pytest.mark.asyncio(loop_scope='module'), pytest.mark.more]

SHORT_TTL = 3
"""Seconds that a lock lasts in the tests that wait for its end."""

LONG_TTL = 300
"""A TTL that does not end during a test."""

LOOP_WAIT = 1
"""Seconds between two turns of the main loop of a server."""

TURNS = 3
"""Turns of the main loop before and after each fault."""

TIMEOUT = 45
"""Seconds in which the store must have expired a lock of `SHORT_TTL`, or reported a change."""

MEMBER = {'conn_url': 'postgres://192.0.2.1/', 'api_url': 'http://192.0.2.1/', 'state': 'running'}


@pytest.fixture(scope='module')
def processes() -> Iterator[list[Patroni]]:
    """The clients. They keep their processes, as these take seconds to start."""
    with running_patroni('first', 'second', 'operator') as clients:
        yield clients


@pytest.fixture
def scope() -> str:
    """The name of a new PostgreSQL cluster."""
    return uuid4().hex


@pytest_asyncio.fixture(loop_scope='module')
async def first(processes: list[Patroni], store: Store, scope: str) -> Patroni:
    await processes[0].connect([*store.members], scope, ttl=LONG_TTL)
    return processes[0]


@pytest_asyncio.fixture(loop_scope='module')
async def second(processes: list[Patroni], store: Store, scope: str) -> Patroni:
    await processes[1].connect([*store.members], scope, ttl=LONG_TTL)
    return processes[1]


@pytest_asyncio.fixture(loop_scope='module')
async def operator(processes: list[Patroni], store: Store, scope: str) -> Patroni:
    await processes[2].connect([*store.members], scope, patronictl=True)
    return processes[2]


until = partial(wait_until, seconds=TIMEOUT)


async def leader(client: Patroni) -> Any:
    """Return the name of the server that has the lock of the primary, or None."""
    return (await client.get_cluster()).leader_name


async def wait_until_lock_is_gone(client: Patroni) -> None:
    async def is_gone() -> bool:
        return await leader(client) is None

    await until(is_gone)


async def test_one_server_initializes_the_cluster(
    first: Patroni, second: Patroni, operator: Patroni
) -> None:
    assert await first.initialize()
    assert not await second.initialize()
    assert (await operator.get_cluster()).initialize == ''
    assert await first.initialize(create_new=False, sysid='7000000000000000001')
    assert (await operator.get_cluster()).initialize == '7000000000000000001'


async def test_cancelled_initialization_can_be_repeated(
    first: Patroni, second: Patroni, operator: Patroni
) -> None:
    assert await first.initialize()
    assert await first.cancel_initialization()
    assert (await operator.get_cluster()).initialize is None
    assert await second.initialize()


async def test_servers_register_as_members(
    first: Patroni, second: Patroni, operator: Patroni
) -> None:
    assert await first.touch_member(MEMBER)
    assert await second.touch_member({**MEMBER, 'state': 'starting'})
    members = (await operator.get_cluster()).members
    assert {member.name: member.data for member in members} == {
        'first': MEMBER,
        'second': {**MEMBER, 'state': 'starting'},
    }


async def test_one_server_gets_the_lock_of_the_primary(
    first: Patroni, second: Patroni, operator: Patroni
) -> None:
    assert await first.attempt_to_acquire_leader()
    assert not await second.attempt_to_acquire_leader()
    assert await leader(operator) == 'first'


async def test_take_leader_overwrites_the_lock(
    first: Patroni, second: Patroni, operator: Patroni
) -> None:
    assert await first.acquire_leader_lock()
    assert await second.take_leader()
    assert await leader(operator) == 'second'


async def test_update_leader_writes_the_status(first: Patroni, operator: Patroni) -> None:
    assert await first.attempt_to_acquire_leader()
    failsafe = {'first': 'http://192.0.2.1/'}
    cluster = await operator.get_cluster()
    assert await first.update_leader(cluster, 42, {'slot': 41}, failsafe)
    cluster = await operator.get_cluster()
    assert (cluster.status.last_lsn, cluster.status.slots['slot']) == (42, 41)
    assert cluster.failsafe == await operator.failsafe() == failsafe
    await first.write_leader_optime(43)
    assert (await operator.get_cluster()).status.last_lsn == 43


async def test_only_the_holder_deletes_the_lock(
    first: Patroni, second: Patroni, operator: Patroni
) -> None:
    assert await first.attempt_to_acquire_leader()
    cluster = await operator.get_cluster()
    assert not await second.delete_leader(cluster.leader)
    assert await leader(operator) == 'first'
    assert await first.delete_leader(cluster.leader, last_lsn=44)
    assert await leader(operator) is None
    assert (await operator.get_cluster()).status.last_lsn == 44
    assert await second.attempt_to_acquire_leader()


async def test_lock_of_a_silent_server_expires(
    first: Patroni, second: Patroni, operator: Patroni
) -> None:
    """The lock has the new TTL once the holder updates it. Then the holder stops its updates."""
    assert await first.attempt_to_acquire_leader()
    await first.set_ttl(SHORT_TTL)
    assert await first.ttl() == SHORT_TTL
    before = await operator.get_cluster()
    assert await first.update_leader(before, None)
    assert (await operator.get_cluster()).leader.session != before.leader.session
    await wait_until_lock_is_gone(operator)
    assert await second.attempt_to_acquire_leader()
    assert not await first.update_leader(before, None)


async def test_server_gets_its_expired_lock_back(first: Patroni, operator: Patroni) -> None:
    """The update creates the lock by the transaction for the case that the first one fails."""
    await first.set_ttl(SHORT_TTL)
    assert await first.attempt_to_acquire_leader()
    before = await operator.get_cluster()
    await wait_until_lock_is_gone(operator)
    assert await first.update_leader(before, None)
    assert await leader(operator) == 'first'


async def test_server_notices_that_its_lease_has_expired(
    first: Patroni, operator: Patroni, store: Store, scope: str
) -> None:
    """Within `loop_wait`, Patroni does not renew its lease, so the store must report its end."""
    await first.connect([*store.members], scope, ttl=SHORT_TTL, loop_wait=LONG_TTL)
    assert await first.touch_member(MEMBER)

    async def is_expired() -> bool:
        return not (await operator.get_cluster()).members

    await until(is_expired)
    assert not await first.touch_member(MEMBER)
    assert await first.touch_member(MEMBER)
    await until(is_expired)
    assert await first.attempt_to_acquire_leader()
    assert await leader(operator) == 'first'


async def test_configuration_is_replaced_only_if_unchanged(
    first: Patroni, second: Patroni, operator: Patroni
) -> None:
    assert await first.set_config_value('{"ttl": 30}')
    config = (await operator.get_cluster()).config
    assert config.data == {'ttl': 30}
    assert await operator.set_config_value('{"ttl": 40}', config.version)
    assert not await second.set_config_value('{"ttl": 50}', config.version)
    assert (await operator.get_cluster()).config.data == {'ttl': 40}


async def test_operator_requests_a_failover(first: Patroni, operator: Patroni) -> None:
    assert await operator.manual_failover('first', 'second')
    failover = (await operator.get_cluster()).failover
    assert (failover.leader, failover.candidate) == ('first', 'second')
    assert await first.set_failover_value('{}', failover.version)
    assert not await first.manual_failover('first', 'third', None, failover.version)
    failover = (await operator.get_cluster()).failover
    assert (failover.leader, failover.candidate) == (None, None)


async def test_synchronous_state_is_replaced_only_if_unchanged(
    first: Patroni, second: Patroni, operator: Patroni
) -> None:
    state = await first.write_sync_state('first', ['second'], 0)
    found = (await operator.get_cluster()).sync
    assert (found.leader, found.members) == ('first', ['first', 'second'])
    assert str(state.version) == str(found.version)
    newer = await second.write_sync_state('first', ['third'], 0, state.version)
    assert await first.write_sync_state('first', [], 0, state.version) is None
    assert not await first.delete_sync_state(state.version)
    assert (await operator.get_cluster()).sync.members == ['first', 'third']
    assert await first.delete_sync_state(newer.version)
    assert (await operator.get_cluster()).sync.is_empty


async def test_history_is_kept(first: Patroni, operator: Patroni) -> None:
    lines = [[1, 67197376, 'no recovery target specified']]
    assert await first.set_history_value(json.dumps(lines))
    cluster = await operator.get_cluster()
    assert [list(line) for line in cluster.history.lines] == lines
    assert cluster.timeline == 2


async def test_deleted_cluster_is_empty(
    first: Patroni, operator: Patroni, second: Patroni, store: Store, scope: str
) -> None:
    """Another cluster, whose keys follow those of the deleted one, remains."""
    await second.connect([*store.members], f'{scope}2')
    for client in (first, second):
        assert await client.initialize()
        assert await client.touch_member(MEMBER)
        assert await client.attempt_to_acquire_leader()
    assert await operator.delete_cluster()
    assert (await operator.get_cluster()).is_empty()
    assert not await second.initialize()


async def test_watching_server_learns_of_a_lost_lock(first: Patroni, second: Patroni) -> None:
    """`watch` returns True as soon as the lock changes, and False after its timeout."""

    async def has_seen(name: object) -> bool:
        if await leader(second) == name:
            return True
        assert await second.watch(None, 2 * TIMEOUT)
        return False

    assert await first.attempt_to_acquire_leader()
    await until(lambda: has_seen('first'))
    cluster = await first.get_cluster()
    assert await first.delete_leader(cluster.leader)
    await until(lambda: has_seen(None))


async def test_client_with_a_password_connects_to_a_store_without_passwords(
    first: Patroni, store: Store, scope: str
) -> None:
    host = next(iter(store.members))
    await first.connect([host], scope, username='patroni', password='secret')  # noqa: S106
    assert await first.initialize()


async def run_main_loop(server: Patroni, turns: Counter[Patroni], stopping: asyncio.Event) -> None:
    """Do what a server does every `loop_wait` seconds. An error would demote a primary."""
    while not stopping.is_set():
        cluster = await server.get_cluster()
        await server.touch_member({**MEMBER, 'turn': turns[server]})
        if cluster.leader_name == server.name:
            assert await server.update_leader(cluster, turns[server])
        elif cluster.is_unlocked():
            await server.attempt_to_acquire_leader()
        turns[server] += 1
        await server.watch(None, LOOP_WAIT)


@pytest.mark.parametrize('losses', [1, pytest.param(5, marks=pytest.mark.long)])
async def test_primary_remains_while_leaders_of_the_store_are_killed_and_restarted(
    first: Patroni, second: Patroni, operator: Patroni, store: Store, losses: int
) -> None:
    turns, stopping = Counter[Patroni](), asyncio.Event()

    async def wait_for_turns() -> None:
        goals = {server: turns[server] + TURNS for server in (first, second)}

        async def are_done() -> bool:
            return all(turns[server] >= goal for server, goal in goals.items())

        await until(are_done)

    assert await first.attempt_to_acquire_leader()
    lock = (await operator.get_cluster()).leader.version
    async with asyncio.TaskGroup() as group:
        for server in (first, second):
            group.create_task(run_main_loop(server, turns, stopping))
        for _ in range(losses):
            await wait_for_turns()
            lost = await store.leader()
            await lost.kill()
            await wait_for_turns()
            async with asyncio.timeout(TIMEOUT):
                await lost.start()
        await wait_for_turns()
        stopping.set()
    cluster = await operator.get_cluster()
    assert (cluster.leader_name, cluster.leader.version) == ('first', lock)
    assert cluster.status.last_lsn >= (2 * losses + 1) * TURNS - 1

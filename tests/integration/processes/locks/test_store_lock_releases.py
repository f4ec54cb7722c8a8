"""Clients of this release and the previous one share a lock on the key-value store."""

import sys
from itertools import pairwise
from time import monotonic
from typing import NamedTuple

import pytest

from tests.integration.processes.locks import lock_client
from tests.support.history import previous_release
from tests.support.processes.cluster import local_cluster, wait_until
from tests.support.processes.program import Program, killed_at_the_end
from tests.support.processes.releases import PRESENT, code_of

pytestmark = [pytest.mark.asyncio, pytest.mark.long]


class Turn(NamedTuple):
    token: int
    began_at: float
    ended_at: float


def fields_of(program, word):
    return [line.split()[1:] for line in program.log if line.startswith(f'{word} ')]


def turns_of(program):
    return [Turn(int(token), *map(float, times)) for token, *times in fields_of(program, 'held')]


async def until_all_get_turns(programs):
    since = monotonic()
    await wait_until(
        lambda: all(sum(it.began_at > since for it in turns_of(each)) >= 4 for each in programs)
    )


async def kill_with_the_lock(program, cluster):
    """Kill a client while one of its tasks holds the lock and the other waits. Return its turn."""
    await program.start(3600, *(each.url for each in cluster.processes))
    assert await program.has_printed('began')
    killed_at = monotonic()
    await program.kill()
    token, began_at = fields_of(program, 'began')[0]
    return Turn(int(token), float(began_at), killed_at)


async def test_clients_of_both_releases_take_turns_while_clients_and_the_leader_die(tmp_path):
    codes = code_of(previous_release()), PRESENT
    command = [sys.executable, lock_client.__file__]
    steady, dying = ([Program(command, environment=code) for code in codes] for _ in range(2))
    turns = []
    async with (
        local_cluster(3, tmp_path) as cluster,
        killed_at_the_end(*steady, *dying, timeout=600),
    ):
        for program in steady:
            await program.start(0.05, *(each.url for each in cluster.processes))
        await until_all_get_turns(steady)
        for program in dying:
            turns.append(await kill_with_the_lock(program, cluster))
            await until_all_get_turns(steady)
        await (await cluster.leader()).kill()
        await until_all_get_turns(steady)
    turns += (turn for program in steady for turn in turns_of(program))
    turns.sort(key=lambda turn: turn.began_at)
    assert [(a, b) for a, b in pairwise(turns) if a.ended_at > b.began_at] == []
    assert [(a, b) for a, b in pairwise(turns) if a.token >= b.token] == []

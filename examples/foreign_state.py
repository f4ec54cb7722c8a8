"""Replicates the parts of foreign_parts.py. Each run goes on from the snapshot of the last one."""

import asyncio
from dataclasses import dataclass, field

import numpy as np
from foreign_parts import Database, User, Users, Weights

from consensual import Cluster


@dataclass
class Everything:
    users: Users = field(default_factory=Users)
    weights: Weights = field(default_factory=lambda: Weights(np.zeros(3)))
    database: Database = field(default_factory=Database)


async def main() -> None:
    url, state = 'memory://a', Everything()
    async with Cluster(url, peers=[url], state=state, data='foreign') as cluster:
        await state.users.put(User(name='ann'))
        weights = await state.weights.add(np.ones(3))
        await state.database.execute('create table if not exists starts(node)', [])
        await state.database.execute('insert into starts values (?)', [url])
        starts = await state.database.execute('select count(*) from starts', [])
        await cluster.node.take_snapshot()
        print(repr(await state.users.get('ann')), weights, starts)


asyncio.run(main())

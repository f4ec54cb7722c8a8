"""Replicates Pydantic models and foreign_parts.py. Each run resumes from the last snapshot."""

import asyncio
from dataclasses import dataclass, field

import numpy as np
from foreign_parts import Database, Weights
from pydantic import BaseModel

from consensual import Cluster, command, query


class User(BaseModel):
    name: str


@dataclass
class Users:
    by_name: dict[str, User] = field(default_factory=dict[str, User])

    @command
    def put(self, user: User) -> None:
        self.by_name[user.name] = user

    @query
    def get(self, name: str) -> User:
        return self.by_name[name]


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

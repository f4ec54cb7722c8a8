"""Three parts with the objects of other libraries: Pydantic, numpy and SQLite."""

import sqlite3
from dataclasses import dataclass, field

import numpy as np
from numpy.typing import NDArray
from pydantic import BaseModel

from consensual import Conversion, command, query, register_type

Vector = NDArray[np.float64]
Cell = int | float | str | bytes | None

register_type(np.ndarray, Conversion(list[float], dump=np.ndarray.tolist, load=np.array))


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
class Weights:
    values: Vector

    @command
    def add(self, step: Vector) -> Vector:
        self.values += step
        return self.values


class Database:  # a connection is not a value, so this part writes its own snapshots
    def __init__(self) -> None:
        self.restore([])

    @command
    def execute(self, sql: str, cells: list[Cell]) -> list[tuple[Cell, ...]]:
        return self.db.execute(sql, cells).fetchall()

    def snapshot(self) -> list[str]:
        return list(self.db.iterdump())

    def restore(self, value: list[str]) -> None:
        self.db = sqlite3.connect(':memory:', isolation_level=None)
        self.db.executescript('\n'.join(value))

"""Two parts with objects that consensual cannot store natively: a numpy array and a database.

All nodes have the same database, as long as each statement depends only on its content. So do not
use `random()` or the time in SQL, or leave state on the connection, which a snapshot lacks: an open
transaction, a temporary table, or a setting like `pragma foreign_keys`. Set that in `restore`.
"""

import sqlite3
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from consensual import Conversion, command, register_type

Vector = NDArray[np.float64]
Cell = int | float | str | bytes | None

register_type(np.ndarray, Conversion(list[float], dump=np.ndarray.tolist, load=np.array))


@dataclass
class Weights:
    values: Vector

    @command
    def add(self, step: Vector) -> Vector:
        self.values += step
        return self.values


class Connection(sqlite3.Connection):
    """Closes silently when it is collected, in any thread. A part has no moment to close it."""

    def __del__(self) -> None:
        self.close()


class Database:  # a connection is not a value, so this part writes its own snapshots
    def __init__(self) -> None:
        self.restore([])

    @command
    def execute(self, sql: str, cells: list[Cell]) -> list[tuple[Cell, ...]]:
        return self.db.execute(sql, cells).fetchall()

    def snapshot(self) -> str:  # `iterdump` would lose row ids, and break full-text tables
        pages = bytearray(self.db.serialize())
        # These fields of the header can differ between equal databases.
        pages[24:28] = bytes(4)  # the change counter
        pages[92:100] = bytes(8)  # its copy, and the version of SQLite
        return pages.hex()

    def restore(self, value: str | list[str]) -> None:
        self.db = Connection(':memory:', isolation_level=None, check_same_thread=False)
        if isinstance(value, str):
            self.db.deserialize(bytes.fromhex(value))
        else:  # SQL statements, as `iterdump` returns them
            self.db.execute('pragma user_version = 0')  # `serialize` needs a first page
            self.db.executescript('\n'.join(value))
        self.db.execute('pragma secure_delete = on')  # free pages are the same on all nodes

"""Reads and converts SQLite files in the old format 1, whose table `log` has a row for each entry.

A node converts such a file when it loads it. Commands that only read a file do not convert it. See
`schema` for the current format.
"""

import sqlite3

import msgspec

from consensual.raft.records import Command, Entry, NoOp, OpenSession, Payload, Stored
from consensual.storage.sqlite import schema as records
from consensual.storage.sqlite.schema import FORMAT, Row

SELECT_LOG = (
    'SELECT idx, term, time, kind, session, sequence, lowest, action, parameters, checksum '
    'FROM log ORDER BY idx'
)


def entries_of(row: Row) -> list[Entry]:
    """Return the one log entry of a row, in a list. Raises `ValueError` if it cannot be decoded."""
    _, term, time, kind, session, sequence, lowest, action, parameters, _ = row
    if kind == 'command':
        return [Entry(term, time, Command(session, sequence, lowest, action, parameters))]
    return [Entry(term, time, _payload_of(kind, parameters))]


def _payload_of(kind: str, parameters: str) -> Payload:
    match kind:
        case 'noop':
            return NoOp()
        case 'session':
            return OpenSession(msgspec.json.decode(parameters)['opener'])
        case 'configuration':
            return records.reconfiguration_of(parameters)
    raise ValueError(f'unknown kind of entry: {kind!r}')


def convert(connection: sqlite3.Connection, stored: Stored | None) -> None:
    """Convert the file to the current format, in one transaction.

    stored: all data of the file.
    """
    connection.execute('BEGIN IMMEDIATE')
    connection.execute('DROP TABLE log')
    for statement in records.LOG_SCHEMA:
        connection.execute(statement)
    if stored is not None:
        rows = records.log_rows(stored.first_index, stored.entries)
        connection.executemany(records.INSERT_LOG, rows)
    connection.execute(records.SET_META, records.meta_row('format', str(FORMAT)))
    connection.execute(f'PRAGMA user_version = {FORMAT}')
    connection.execute('COMMIT')

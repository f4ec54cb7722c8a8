"""`state`: print the state of a running cluster, or of a backup, as JSON.

A cluster sends a backup for that, so a node needs no further route, and no further right.
"""

import argparse
import sys
from pathlib import Path
from typing import Any

from msgspec import json

from consensual._net.limits import ATTACH_LIMIT
from consensual.cli.backup import TIMEOUT, fetch_backup
from consensual.cli.rest_client import DONE, FAILED, MISUSED, RequestError, RestClient, add_options
from consensual.cli.terminal import printable, printable_json
from consensual.cli.text_input import path_argument
from consensual.raft import Stored
from consensual.raft.errors import StorageCorrupted, StorageError

MAX_NAMES = 20
"""The number of attributes that an error offers."""


def add_to(commands: Any) -> None:
    """Add the command to a parser."""
    parser = commands.add_parser(
        'state',
        help='print the state of the cluster, or of a backup, as JSON',
        description='Print the attributes of the replicated object as JSON, as they are stored.\n'
        'For another state machine, print its snapshot.\n'
        'A cluster sends a whole backup for that, so this needs the same token as\n'
        '`consensual backup`. To look at a large state repeatedly, use --backup.',
    )
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument(
        'attribute',
        metavar='ATTRIBUTE',
        nargs='?',
        help='print only this attribute. Dots lead into it, as in parcels.failed. The error '
        'for an unknown name lists the known ones',
    )
    choice.add_argument('--timers', action='store_true', help='print the waiting timers instead')
    parser.add_argument(
        '--backup', type=path_argument, metavar='FILE', help='read this backup, and ask no node'
    )
    add_options(parser, _print_cluster, timeout=TIMEOUT, limit=ATTACH_LIMIT)
    ask_cluster = parser.get_default('run')

    def run(options: argparse.Namespace) -> int:
        if options.backup is not None and options.nodes:
            parser.error('pass either --backup or --node')
        status: int = ask_cluster(options) if options.backup is None else _print_file(options)
        return status

    parser.set_defaults(run=run)


async def _print_cluster(client: RestClient, options: argparse.Namespace) -> int:
    backup = await fetch_backup(client, options.timeout)
    try:
        _print(backup, options)
    except StorageCorrupted as error:
        raise RequestError(str(error), FAILED) from error
    return DONE


def _print_file(options: argparse.Namespace) -> int:
    from consensual.storage.backup import read_backup  # noqa: PLC0415 - needs SQLite

    path: Path = options.backup
    try:
        _print(read_backup(path), options)
    except (RequestError, StorageError, PermissionError) as error:
        print(f'consensual: {printable(str(error))}', file=sys.stderr)
        return FAILED if isinstance(error, RequestError | StorageCorrupted) else MISUSED
    return DONE


def _print(backup: Stored, options: argparse.Namespace) -> None:
    from consensual.objects import stored_form  # noqa: PLC0415 - other commands start sooner
    from consensual.raft.backup_contents import BackupContents  # noqa: PLC0415

    contents = BackupContents(backup)
    value = contents.state
    if options.timers:
        value = stored_form.take_timers(contents)
    elif stored_form.is_object(contents):
        value = stored_form.read_attributes(contents)
    if options.attribute is not None:
        value = _select(value, options.attribute)
    encoding = sys.stdout.encoding or 'utf-8'
    for line in json.format(json.encode(value)).splitlines():
        print(printable_json(line.decode(), encoding))


def _select(value: object, path: str, place: str = 'state') -> object:
    """Return what a path with dots leads to. Its last key may have dots itself."""
    fields = value if isinstance(value, dict) else {}
    if path in fields:
        return fields[path]
    name, _, rest = path.partition('.')
    if name in fields:
        return _select(fields[name], rest, f'{place}.{name}')
    names = [f'{each:.60}' for each in fields]
    if len(names) > MAX_NAMES:
        names[MAX_NAMES:] = ['…']
    advice = f'choose one of {", ".join(names)}' if names else 'print it whole'
    raise RequestError(f'{place} has no {name!r}: {advice}', FAILED)

"""`serve`: run one node of a cluster as a process, and shut it down in order.

See `config` for the settings, and `consensual.http` for the network.
"""

import argparse
import asyncio
import gc
import logging
import signal
import ssl
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Optional

from consensual.cli.config import (
    Config,
    ConfigError,
    Secrets,
    add_flags,
    config_of,
)
from consensual.cli.file_limit import raise_file_limit
from consensual.cli.logs import set_up_logging
from consensual.cli.ports import Ports, load_grpc
from consensual.cli.reminders import remind_while_unavailable
from consensual.cli.rest_client import (
    DONE,
    FAILED,
    MISUSED,
    UNAVAILABLE,
    RequestError,
    RestClient,
    reason,
)
from consensual.cli.state_machine import load_state_machine
from consensual.cli.text_input import path_argument
from consensual.http.limits import ATTACH_LIMIT
from consensual.objects.cluster import file_name
from consensual.raft import Node, Stored
from consensual.raft.driver.regular_verification import verify_regularly
from consensual.raft.driver.threads import own_threads
from consensual.raft.driver.validation import address_of, peers_of
from consensual.raft.errors import ConsensualError, StorageError

if TYPE_CHECKING:
    from yarl import URL

DATABASE_NAME = 'node.db'
"""Name of the database file in the data folder."""

JOIN_TIMEOUT, JOIN_PAUSE = 30.0, 0.5
"""Seconds to wait for the reply to an attach request, and before the next request."""

READMISSION_HEARTBEATS = 30
"""Number of heartbeats in which a running cluster adds a member again that has lost its data.

If the member was the leader, an election comes first. It takes up to 10 heartbeats, and more if the
votes are split.
"""

DRAIN_TIMEOUT, MIN_DRAIN_TIMEOUT = 2.0, 1.0
"""Seconds in which requests in progress must end at shutdown. This includes the time to transfer
leadership, but they get the second number of seconds at least."""

CLOSE_TIMEOUT = 1.5
"""Seconds to close connections after that. So a process ends within 5 s of the signal, also if
clients and other nodes do not answer any more."""

logger = logging.getLogger('consensual')


def add_to(commands: Any) -> None:
    """Add the command to a parser."""
    parser = commands.add_parser(
        'serve',
        help='run a node',
        description='Run a node until SIGTERM or SIGINT. Needs --url and --data-dir, here or in '
        'the --config file. One port serves peers, clients and operators. On shutdown, a leader '
        'first transfers leadership; the node remains a member of its cluster. Exit status: 0 '
        'after a shutdown, 1 if the node or its storage fails, 2 if it cannot start for another '
        'reason.',
    )
    add_flags(parser)
    parser.add_argument(
        '--config',
        type=path_argument,
        metavar='FILE.toml',
        help='TOML file with these settings, such as data-dir = "data"; options override it. '
        'Relative paths in the file are relative to its folder',
    )
    parser.set_defaults(run=run)


def find_database(config: Config) -> Path:
    """Return the file of the node.

    If there is only that of a `Cluster` with this URL and folder, `serve` continues with its data.
    """
    file, file_of_program = config.data_dir / DATABASE_NAME, config.data_dir / file_name(config.url)
    return file_of_program if file_of_program.exists() and not file.exists() else file


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit status."""
    try:
        config = config_of(vars(options), options.config)
        if not find_database(config).exists():
            config.check_urls()
        secrets = config.secrets()
        if config.grpc is not None:
            load_grpc()  # before the state machine, which may import grpcio, too
        machine = load_state_machine(config.state_machine)
    except ConfigError as error:
        print(f'serve: {error}', file=sys.stderr)
        return MISUSED
    set_up_logging(is_json=config.log_json)
    raise_file_limit()
    try:
        return asyncio.run(serve(config, secrets, machine))
    except asyncio.CancelledError:  # by a signal during the start
        return DONE
    except (ConfigError, ConsensualError, OSError) as error:
        logger.error('cannot serve %s: %s', config.url, error)  # noqa: TRY400 - no traceback
        return FAILED if isinstance(error, StorageError) else MISUSED
    except ImportError as error:
        print(f'serve: {error}: pip install aiohttp prometheus-client', file=sys.stderr)
        return MISUSED


async def serve(config: Config, secrets: Secrets, machine: Any) -> int:
    """Run a node until a signal arrives or the node fails; return the exit status.

    Raises `ConfigError` if a setting cannot be used, for example because the address is in use or
    the folder cannot be created, and the errors of `Node.start`.
    """
    from consensual.http import Sender  # noqa: PLC0415 - needs aiohttp, which is optional
    from consensual.objects.preparation import keep_prepared  # noqa: PLC0415 - not for other commands
    from consensual.storage import SQLiteStorage  # noqa: PLC0415 - SQLite may be missing

    shutdown, is_started = asyncio.Event(), asyncio.Event()
    _set_on_signals(shutdown, is_started)
    outgoing_tls = config.tls.client_context() if config.tls else None
    _make_folder(config.data_dir)
    sender = Sender(config.url, ssl=outgoing_tls, token=secrets.peer)
    node = Node.from_url(
        config.url,
        sender=sender,
        state_machine=machine,
        storage=SQLiteStorage(find_database(config)),
        heartbeat=config.heartbeat,
        # An empty cluster must not be founded while the backup waits to be restored.
        peers=config.peers if config.restore is None else (),
        changes=config.changes,
        hold=config.hold,
    )
    ports = Ports(node, config, secrets)
    async with sender, node:
        backup = await _read_backup(config) if _is_empty(node) else None
        if config.restore is not None and not _is_empty(node):
            logger.info('%s has data, so it does not restore %s', config.url, config.restore)
        # Most objects of the program and its state live as long as the process. Without this, the
        # garbage collector would look at all of them again and again, and stop the loop meanwhile.
        gc.collect()
        gc.freeze()
        await ports.open()
        is_started.set()
        host, port = config.address()
        logger.info('serving %s on %s:%s, data in %s', config.url, host, port, config.data_dir)
        if config.grpc is not None:
            logger.info("serving etcd's gRPC API on %s", config.grpc)
        joining = asyncio.create_task(
            _join_or_create_cluster(node, config, secrets, outgoing_tls, backup)
        )
        verifying = asyncio.create_task(verify_regularly(node, config.verify_every))
        preparing = asyncio.create_task(keep_prepared(node, machine))
        del backup  # it may be large, and this function runs as long as the node
        try:
            await _wait_for_shutdown_or_failure(node, shutdown)
        finally:
            tasks = joining, verifying, preparing
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await _shut_down(node, ports)
    failure = node.status.failure
    if failure is not None:
        logger.error('%s has failed: %s', config.url, failure)
        return FAILED
    logger.info('%s has stopped', config.url)
    return DONE


def _is_empty(node: Node) -> bool:
    """Return whether the node is new, or was reset."""
    status = node.status
    return status.cluster_id is None and not status.last_index and status.role == 'detached'


def _begins_cluster(config: Config) -> bool:
    """Return whether this node, if it is empty, may create a cluster by `solo` or `restore`.

    If all peers have the same backup, only one of them may restore it: the one with the lowest id.
    """
    if config.restore is not None and config.peers:
        return address_of(config.url).id == address_of(_peers_by_id(config)[0]).id
    return config.solo or config.restore is not None


def _peers_by_id(config: Config) -> 'list[URL]':
    """Return the peers, sorted by id. Raises `InvalidParameters` if this node is not among them."""
    peers_of(config.peers, address_of(config.url))  # the node itself gets no peers, so check here
    return sorted(config.peers, key=lambda url: address_of(url).id)


async def _read_backup(config: Config) -> Optional[Stored]:
    """Return the backup that this node may have to restore. Raises `ConfigError`."""
    from consensual.storage.backup import read_backup  # noqa: PLC0415 - as in `serve`

    if config.restore is None or not _begins_cluster(config):
        return None
    logger.info('%s reads the backup %s', config.url, config.restore)
    try:
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(own_threads, read_backup, config.restore)
    except StorageError as error:
        raise ConfigError(
            f'cannot restore {config.restore}: {error}. If this node has lost its data and its '
            'cluster still runs, start it without restore'
        ) from error


def _make_folder(path: Path) -> None:
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigError(
            f'cannot create the folder {path} for data-dir: {reason(error)}; choose another folder'
        ) from error


def _set_on_signals(shutdown: asyncio.Event, is_started: asyncio.Event) -> None:
    """Set `shutdown` on the first SIGTERM or SIGINT. A second signal ends the process at once.

    Until `is_started` is set, cancel the current task instead: it may wait for another process.
    """
    loop, task = asyncio.get_running_loop(), asyncio.current_task()

    def shut_down(number: signal.Signals) -> None:
        logger.info('received %s, shutting down', number.name)
        shutdown.set()
        if task is not None and not is_started.is_set():
            task.cancel()
        for name in (signal.SIGTERM, signal.SIGINT):
            loop.remove_signal_handler(name)

    for name in (signal.SIGTERM, signal.SIGINT):
        with suppress(NotImplementedError):  # on Windows a signal ends the process
            loop.add_signal_handler(name, shut_down, name)


async def _wait_for_shutdown_or_failure(node: Node, shutdown: asyncio.Event) -> None:
    """Wait until a signal arrives or the node stops after a failure."""
    waiting = {asyncio.create_task(shutdown.wait()), asyncio.create_task(_wait_until_stopped(node))}
    try:
        await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in waiting:
            task.cancel()
        await asyncio.gather(*waiting, return_exceptions=True)


async def _wait_until_stopped(node: Node) -> None:
    async for _ in node.watch():  # ends when the node stops
        pass


async def _shut_down(node: Node, ports: Ports) -> None:
    """Transfer leadership, finish the requests in progress, then stop the node.

    With a new leader, requests in progress can still succeed.
    """
    loop = asyncio.get_running_loop()
    end, status = loop.time() + DRAIN_TIMEOUT, node.status
    if status.role == 'leader' and len(status.voters) > 1:
        await node.transfer_leadership()  # if it fails, `stop` tries again and logs the reason
    await ports.drain(max(end - loop.time(), MIN_DRAIN_TIMEOUT))
    await node.stop()
    with suppress(TimeoutError):  # the end of the process closes the rest
        async with asyncio.timeout(CLOSE_TIMEOUT):
            await ports.close()


async def _join_or_create_cluster(
    node: Node,
    config: Config,
    secrets: Secrets,
    outgoing_tls: Optional[ssl.SSLContext],
    backup: Optional[Stored],
) -> None:
    """Create or join a cluster if the node has no data; then log reminders until it is cancelled.

    The settings `solo`, `join` and `restore` have no effect on a node with data: it continues in
    its cluster.

    backup: the new cluster begins with it; None for an empty cluster.
    """
    others = config.join
    if config.restore is not None and config.peers:  # otherwise the node itself uses `peers`
        own_id = address_of(config.url).id
        others = tuple(url for url in _peers_by_id(config) if address_of(url).id != own_id)
    if _is_empty(node) and others:
        # Only operators may attach nodes. Without an operator token, the client token is enough.
        token = secrets.client if secrets.operator is None else secrets.operator
        async with RestClient(others, token=token, context=outgoing_tls) as client:
            if _begins_cluster(config) and not await _ask_whether_cluster_exists(node, client):
                await _create_cluster(node, backup)
            else:
                await join(node, client)
    elif _is_empty(node) and backup is not None:
        seconds = READMISSION_HEARTBEATS * config.heartbeat
        logger.info('%s restores the backup in %g s if no cluster adds it', node.url, seconds)
        if await _is_added_again(node, seconds):
            logger.warning('%s belongs to a running cluster: no backup was restored', node.url)
        else:
            await _create_cluster(node, backup)
    elif _is_empty(node) and config.solo:
        await _create_cluster(node, backup)
    del backup  # as in `serve`
    await remind_while_unavailable(node)


async def _create_cluster(node: Node, backup: Optional[Stored]) -> None:
    try:
        if backup is None:
            await node.operations.solo()
        else:
            await node.operations.restore(backup)
            logger.info('%s has restored the backup', node.url)
    except ConsensualError as error:
        logger.error('%s cannot create a cluster: %s', node.url, error)  # noqa: TRY400


async def _is_added_again(node: Node, seconds: float) -> bool:
    """Wait for that time, or until a running cluster has added this node; return whether it has.

    If a member loses its data and starts again with the same backup, it must not create a second
    cluster with old data.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            async for status in node.watch():
                if status.role != 'detached':
                    return True
    return False


async def _ask_whether_cluster_exists(node: Node, client: RestClient) -> bool:
    """Ask the other nodes until all of them reply; return whether one of them is in a cluster.

    Without this check, the node that created the cluster could create a second one: if it loses its
    data and starts again with --solo, it must join the others instead. Also return True once this
    node itself has been attached.
    """
    last_warning = ''
    while node.status.role == 'detached':
        try:
            for url in client.urls:
                status = await client.ask_one(url, 'GET', '/status')
                # A node that awaits readmission to its cluster is detached, but the cluster exists.
                # That may also be true for a node that has failed: its status shows no cluster.
                if (
                    status['role'] != 'detached'
                    or status['awaits_readmission']
                    or status['failure'] is not None
                ):
                    return True
        except RequestError as error:
            text = f'{node.url} waits to create a cluster: {error}'
            last_warning = _warn_once(text, last_warning)
        else:
            return False
        await asyncio.sleep(JOIN_PAUSE)
    return True


async def join(node: Node, client: RestClient) -> None:
    """Ask the members to attach this node, and retry until it is a voter.

    The members get a long timeout, as copying a large state takes time. This node waits for the
    reply for a shorter time: once the members have added it as a learner, which receives the state
    but does not vote yet, its own status shows when it becomes a voter.
    """
    last_warning = ''
    while node.url not in node.status.voters or not node.status.stable:
        if node.status.role == 'detached':
            try:
                await _request_attachment(node, client)
            except RequestError as error:
                text = f'{node.url} is not attached yet: {error}'
                last_warning = _warn_once(text, last_warning)
        await asyncio.sleep(JOIN_PAUSE)
    logger.info('%s has joined the cluster %s', node.url, node.status.cluster_id)


async def _request_attachment(node: Node, client: RestClient) -> None:
    """Ask the first node that is a member to attach this one. Raises `RequestError`.

    A node that is not a member may wait to join the same cluster, so ask the next one. If two new
    nodes asked only each other, neither would ever join. A member that is cut off does not reply.
    """
    errors = []
    for url in client.urls:
        try:
            async with asyncio.timeout(JOIN_TIMEOUT):
                await client.ask_one(url, 'POST', '/', [str(node.url)], timeout=ATTACH_LIMIT)
                return
        except TimeoutError:
            if node.status.role != 'detached':  # the members are attaching this node
                return
            errors.append(f'{url} has not replied within {JOIN_TIMEOUT:g} s')
        except RequestError as error:
            if error.status != UNAVAILABLE:
                raise
            errors.append(str(error))
    raise RequestError('; '.join(errors), UNAVAILABLE)


def _warn_once(text: str, last_warning: str) -> str:
    """Log a warning unless it repeats the last one; return it."""
    if text != last_warning:
        logger.warning('%s', text)
    return text

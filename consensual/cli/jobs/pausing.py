"""`jobs pause` and `jobs resume`, for a queue or a cron schedule."""

import argparse
from typing import Any

from consensual.cli.admin import print_json
from consensual.cli.jobs.queues import (
    advise,
    choose_cluster,
    choose_queue,
    fetch_current,
    find_crons,
)
from consensual.cli.rest_client import (
    DONE,
    FAILED,
    MISUSED,
    UNAVAILABLE,
    UNKNOWN,
    RequestError,
    RestClient,
)
from consensual.raft.errors import ClusterError, ConsensualError, LeaseLost, OutcomeUnknown

_FOR_A_QUEUE = 'For a queue, omit SCHEDULE, and pass its name with --queue'


async def set_paused(client: RestClient, options: argparse.Namespace, *, is_paused: bool) -> int:
    """Pause or resume a cron schedule if one is named, and otherwise a queue."""
    if options.schedule is None:
        has_changed = await _set_queue(client, options, is_paused=is_paused)
        exception = 'jobs that are already running continue'
    else:
        has_changed = await _set_schedule(client, options, is_paused=is_paused)
        exception = 'a run that is already queued continues'
    if options.json:
        print_json({'paused': is_paused, 'is_paused': is_paused, 'changed': has_changed})
    elif is_paused:
        print(f'paused; {exception}' if has_changed else 'already paused')
    else:
        print('resumed' if has_changed else 'not paused')
    return DONE


async def _set_queue(client: RestClient, options: argparse.Namespace, *, is_paused: bool) -> bool:
    """Pause or resume a queue, and return whether that has changed it."""
    verb = 'pause' if is_paused else 'resume'
    queue = await choose_queue(client, options)
    if queue.is_of_cron:  # a forgotten name must not stop all schedules, or seem to resume one
        raise RequestError(
            f'the queue {queue.name!r} belongs to a Cron: name a SCHEDULE, or {verb} the runs of '
            f'all schedules with {queue.command(verb)}',
            MISUSED,
        )
    return bool(await queue.execute(f'consensual_{verb}'))


async def _set_schedule(
    client: RestClient, options: argparse.Namespace, *, is_paused: bool
) -> bool:
    """Pause or resume a cron schedule, and return whether that has changed it.

    This uses a `Client`, because the change needs a lease, which the REST API does not offer.
    """
    from consensual._handles.proxy import RemoteObject, caller_of  # noqa: PLC0415 - slow to import
    from consensual.cli import bound_client  # noqa: PLC0415 - needs aiohttp, which is optional
    from consensual.collections import Cron  # noqa: PLC0415 - slow to import

    status = await choose_cluster(client, options)
    prefix = await _choose_cron(client, options)
    try:
        async with await bound_client.make(client, status, options.timeout) as handle:
            await handle.status()  # fails after the timeout, whereas a lease waits for ever
            client.has_sent_change = True
            root: Any = handle.object(Cron)
            cron = RemoteObject(Cron, caller_of(root), prefix)
            method = cron.pause if is_paused else cron.resume
            return bool(await method(options.schedule))
    except (OutcomeUnknown, LeaseLost) as error:
        raise RequestError(str(error), UNKNOWN) from error
    except ClusterError as error:
        raise RequestError(str(error), UNAVAILABLE) from error
    except (ConsensualError, ValueError) as error:  # such as a time zone that this host lacks
        raise RequestError(str(error), FAILED) from error
    except LookupError as error:
        advice = advise(client, options, f'`consensual jobs` lists them. {_FOR_A_QUEUE}')
        raise RequestError(
            f'there is no schedule {options.schedule!r}: {advice}', FAILED
        ) from error


async def _choose_cron(client: RestClient, options: argparse.Namespace) -> str:
    """Return the prefix of the methods of the only `Cron`, or of the one that --queue selects."""
    prefixes = find_crons(await fetch_current(client, options))
    if not prefixes:
        text = (
            f'the cluster has no Cron: `consensual describe` lists what it offers. {_FOR_A_QUEUE}'
        )
        raise RequestError(advise(client, options, text), FAILED)
    chosen = [prefix for queue, prefix in prefixes.items() if options.queue in (None, queue)]
    if len(chosen) != 1:
        text = f"choose the schedule's Cron: pass --queue with one of {', '.join(prefixes)}"
        raise RequestError(text, MISUSED)
    return chosen[0]

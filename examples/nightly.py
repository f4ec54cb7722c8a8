"""A job at 03:00 each night. Every process runs `schedule`, and workers take the runs."""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from zoneinfo import ZoneInfo

from consensual import ClusterError, OutcomeUnknown, ProcessorFailed, command, direct
from consensual.collections import Queue

logger = logging.getLogger(__name__)


@dataclass
class Nightly:
    last: date = date.min
    runs: Queue[date] = field(default_factory=Queue[date])

    @command
    def put_once(self, day: date) -> None:
        if day > self.last:
            direct(self.runs.put)(day)
            self.last = day


def local_time() -> datetime:
    return datetime.now(ZoneInfo('Europe/Berlin'))


async def schedule(nightly: Nightly, now: Callable[[], datetime] = local_time) -> None:
    queued = None
    while True:
        day = (now() - timedelta(hours=3)).date()  # changes at 03:00
        if day != queued:
            try:
                await nightly.put_once(day)
                queued = day
            except (ClusterError, OutcomeUnknown, ProcessorFailed) as error:
                logger.warning('trying again to queue the run of %s: %s', day, error)
        await asyncio.sleep(10)

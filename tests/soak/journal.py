"""`Journal`: what the callers of one process have begun, and how it has ended."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from math import inf
from typing import Literal

from msgspec import Struct

from consensual.collections import Delivery
from consensual.raft.errors import (
    BulkFailed,
    ClusterError,
    LeaseLost,
    LockLost,
    NodeStopped,
    OutcomeUnknown,
    StorageError,
)


class OnPurpose(Exception):
    """A caller fails in its body or its cleanup."""


class Activity(Struct, omit_defaults=True):
    """One call, or one run of a job. Times are seconds of a shared clock; `inf` for "not yet".

    id: unique; it is also the item that the call adds to a queue or list.
    process: the name of the process, which stays the same after a restart.
    value: the result of the call, or the id of a delivered job.
    entered, cancelled, left: when its body began, got the first cancellation, and ended.
    token, item, attempt: what the body has got.
    has_worked: the body has ended without an exception.
    size, results, applied, unsure: the commands of a bulk call, and what it says about them.
    """

    id: str
    process: str
    kind: str
    start: float
    end: float = inf
    status: Literal['unknown', 'ok', 'refused', 'lost', 'failed', 'unexpected'] = 'unknown'
    error: str = ''
    value: int = 0
    entered: float = inf
    cancelled: float = inf
    left: float = inf
    token: int = 0
    item: str = ''
    attempt: int = 0
    has_worked: bool = False
    size: int = 0
    results: tuple[int, ...] = ()
    applied: int = 0
    unsure: int = 0


class Journal:
    """Records activities before and after each step, because the process may be killed.

    life: distinguishes the runs of a process.
    write: stores an activity, in place of an earlier one with its id.
    """

    def __init__(
        self,
        process: str,
        life: int,
        write: Callable[[Activity], object],
        clock: Callable[[], float],
    ) -> None:
        self.write = write
        self.clock = clock
        self._process = process
        self._life = life
        self._numbers = count()

    def begin(self, kind: str) -> Activity:
        """Record the start of an activity."""
        name = f'{self._process}.{self._life}.{next(self._numbers)}'
        activity = Activity(name, self._process, kind, self.clock())
        self.write(activity)
        return activity

    @contextmanager
    def call(self, kind: str) -> Iterator[Activity]:
        """Record a call. Its error becomes its status, and is not raised."""
        activity = self.begin(kind)
        try:
            yield activity
        except (OutcomeUnknown, BulkFailed):
            activity.status = 'unknown'
        except (LeaseLost, LockLost):
            activity.status = 'lost'
        except (ClusterError, NodeStopped, StorageError, TimeoutError):
            activity.status = 'refused'
        except OnPurpose:
            activity.status = 'failed'
        except Exception as error:  # noqa: BLE001 - the judge reports it
            activity.status, activity.error = 'unexpected', repr(error)
        else:
            activity.status = 'ok'
        finally:
            activity.end = self.clock()
            self.write(activity)

    @contextmanager
    def body(self, activity: Activity, held: int | Delivery[str]) -> Iterator[None]:
        """Record the time in which a caller works with a fencing token, or with a job."""
        if isinstance(held, int):
            activity.token = held
        else:
            activity.token = held.token
            activity.value = held.id
            activity.item, activity.attempt = held.item, held.attempt
        activity.entered = self.clock()
        self.write(activity)
        try:
            yield
            activity.has_worked = True
        finally:
            activity.left = self.clock()
            self.write(activity)

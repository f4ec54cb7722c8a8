"""Helpers for writing worker methods such as `Queue.work`, which run in the caller's process."""

from asyncio import Future, Task, create_task
from collections.abc import Callable, Coroutine, Iterable
from contextvars import ContextVar
from typing import Any, ParamSpec, TypeVar, cast

from consensual._handles.methods import MethodCaller, target_of
from consensual._handles.proxy import RemoteObject, caller_of
from consensual._handles.quota import CallTracker, tracked_calls
from consensual.raft.calls.waiting import CountReady
from consensual.raft.interfaces import Lease

P = ParamSpec('P')
R = TypeVar('R')


def end_lease_after(part: object, lease: Lease, report: Coroutine[Any, Any, None]) -> Task[None]:
    """Run a coroutine in the background, and delay the release of a lease until it finishes.

    Use this to report the outcome of work that was done under the lease. During an outage, the body
    of `async with cluster.lease()` is cancelled, even though the cluster may still consider the
    lease valid. Call this function once, inside that block. The block exits as usual, while the
    report continues in the task that this function returns.

    part: the `self` of an `at_caller` method.
    report: the coroutine to run. It must only send commands, so that it is certain to end when its
        `Cluster` or `Client` is closed.
    """
    if not isinstance(part, RemoteObject):
        report.close()
        raise TypeError('end_lease_after must be passed the `self` of an @at_caller method')
    caller = caller_of(part)
    if not isinstance(caller, MethodCaller):
        # The call comes from a determinism check. Outages cannot occur there, so the lease's
        # release need not be delayed.
        return create_task(report)
    return caller.backend.leases.end_after(lease, report)


def with_count(command: Callable[P, R], count_ready: CountReady) -> Callable[P, R]:
    """Return a conditional command whose waiting callers learn how many of them can succeed."""
    target = target_of(command, 'with_count(self.claim, count)')
    return cast(Callable[P, R], target._replace(count_ready=count_ready))


def track_calls(
    command: Callable[..., object],
    *,
    also: Iterable[str] = (),
    attempt: ContextVar[Future[None]] | None = None,
) -> Callable[[], set[object]]:
    """Track the calls that this task, and any task it starts later, make to a conditional command.

    Returns a function that lists the calls in progress, with one object for each. A worker can use
    it to detect that its jobs are waiting for something that only the worker can do. A task can
    track only one command at a time.

    also: the names of other commands to track along with it, such as 'put_many' for `put`.
    attempt: a context variable that tells the jobs of a worker apart. Before each run of a job, set
        it to a new future in that job's context. Complete or cancel the future when the run has
        ended, or should end. Default: no call waits longer than usual.

    `attempt` matters when the quota is used up. Suppose that a job puts three items into another
    queue, and the quota refuses the second. If the job failed now, its next run would put the first
    item again. So once a job has made one successful call to another part, its later calls of these
    commands on that part wait up to five minutes for the quota. The wait ends early when the future
    is done. A call with its own timeout keeps that timeout.
    """
    target = target_of(command, 'track_calls(self.put)')
    if not isinstance(target.caller, MethodCaller):
        return set
    tracker = CallTracker(target.caller.backend, target.action, also, attempt)
    tracked_calls.set(tracker)
    return tracker.calls.copy

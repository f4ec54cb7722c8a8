"""Helpers for a method with `at_caller` that runs the application's work, as `Queue.work` does."""

from asyncio import Future, Task, create_task
from collections.abc import Callable, Coroutine, Iterable
from contextvars import ContextVar
from typing import Any

from consensual._handles.methods import MethodCaller, target_of
from consensual._handles.proxy import RemoteObject, caller_of
from consensual._handles.quota import CallTracker, tracked_calls
from consensual.raft.interfaces import Lease


def end_lease_after(part: object, lease: Lease, report: Coroutine[Any, Any, None]) -> Task[None]:
    """Start a last report under a lease, and release the lease only after it. Return its task.

    In an outage, a lease's block is cancelled although the cluster may still have the lease. Call
    this once, inside that block. The block ends as usual, and the report goes on.

    part: `self` in a method with `at_caller`.
    report: only sends commands, so it ends with its `Cluster` or `Client` at the latest.
    """
    if not isinstance(part, RemoteObject):
        report.close()
        raise TypeError('end_lease_after needs `self` of a method with @at_caller')
    caller = caller_of(part)
    if not isinstance(caller, MethodCaller):  # a check of determinism, which has no outages
        return create_task(report)
    return caller.backend.leases.end_after(lease, report)


def track_calls(
    command: Callable[..., object],
    *,
    also: Iterable[str] = (),
    attempt: ContextVar[Future[None]] | None = None,
) -> Callable[[], set[object]]:
    """Track the calls of a command with `when` by this task, and by those that it starts from now.

    Returns a function that returns one object for each call that has not ended. A task tracks one
    command at a time. So a worker can tell that its jobs wait for something that only it can do.

    also: the names of further commands that count as that one, such as 'put_many' for `put`.
    attempt: a context variable that tells the jobs of a worker apart. Before each run of a job, set
        it to a new future in that job's context. Complete or cancel the future when the run has
        ended, or should end. Default: no call waits longer than usual.

    `attempt` matters when the quota is used up. Suppose that a job puts three items into another
    queue, and the quota refuses the second. If the job failed now, its next run would put the first
    item again. So after its first success in another part, a job's further calls of these commands
    to that part wait up to five minutes for the quota. The wait ends early when the future is done.
    A call with a timeout of its own keeps that timeout.
    """
    target = target_of(command, 'track_calls(self.put)')
    if not isinstance(target.caller, MethodCaller):
        return set
    tracker = CallTracker(target.caller.backend, target.action, also, attempt)
    tracked_calls.set(tracker)
    return tracker.calls.copy

"""`JobToFinish`: the job that `transact(finish_job=True)` finishes with its writes."""

from contextlib import suppress
from typing import Any, cast

from msgspec import Raw

from consensual._handles.backend import Backend
from consensual._handles.methods import target_of
from consensual._handles.proxy import RemoteObject, caller_of
from consensual.collections.queue.worker.attempts import RunningJob
from consensual.collections.queue.worker.outcomes import fail_result
from consensual.collections.queue.worker.sources import HeldJob, prepare_call, read_held
from consensual.raft.calls.holding import find_running_job
from consensual.raft.commands import parameters
from consensual.raft.errors import InvalidParameters
from consensual.store.envelopes import Finish
from consensual.store.proxies import StoreCaller

_NOT_IN_A_JOB = (
    'finish_job=True works only in a handler of queue(…).work, a block of queue(…).take, or a job '
    'of cron().run, of the same cluster'
)


class JobToFinish:
    """The job of the calling handler, as a `Finisher`. Raises `RuntimeError` if there is none."""

    def __init__(self) -> None:
        job: RunningJob | None = find_running_job()
        caller = None if job is None else caller_of(cast(RemoteObject, job.queue))
        if job is None or not isinstance(caller, StoreCaller):
            raise RuntimeError(_NOT_IN_A_JOB)
        if job.is_finished:
            raise RuntimeError(
                'the job is finished: pass finish_job=True only to its last transaction'
            )
        self._job = job
        self._caller = caller

    async def prepare(self, result: object, backend: Backend) -> Finish:
        """See `Finisher`."""
        job = self._job
        if backend is not self._caller.backend:
            if not backend.cluster_id:  # a client learns it when it connects
                await backend.find_protocol_version()
            if self._caller.backend.cluster_id != backend.cluster_id:
                raise RuntimeError(_NOT_IN_A_JOB)
        finish = Finish(cast(RemoteObject, job.queue).consensual_path, job.lease, job.id, job.token)
        finish.takes_next = job.slot is not None and job.slot.wants_next_job()
        if result is None:
            return finish
        if job.keeps_result is None:
            held = await read_held(job.queue, job.lease)
            job.keeps_result = held is not None and held.keeps_result
        if job.keeps_result:
            try:
                finish.result = Raw(prepare_call(parameters.encode, 'the result', result))
            except InvalidParameters as error:
                # If the writes were committed and the job failed, `retry_failed` would repeat them.
                raise fail_result('nothing was written, because the', error) from error
        return finish

    def confirm(self, assignment: list[Any] | None) -> None:
        """See `Finisher`."""
        job = self._job
        if assignment is not None:
            held: Any = target_of(job.queue.consensual_held, '').method
            with suppress(Exception):  # the commit has succeeded. The worker reads the job again
                assignment = held.strict.unpack_result(assignment)
                job.can_read_next = True
            job.next_job = HeldJob(*assignment)
        job.is_finished = True  # last, because the worker may run in another thread
        if job.slot is not None:
            job.slot.notice_next_job(job)

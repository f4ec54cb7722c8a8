"""The caller's side of `Queue.work`.

A worker has one *slot* for each job that it may run at a time. A slot has a lease of its own, so
whenever it is unsure what it holds, it can start again without disturbing the others. An idle slot
waits in a claim. A busy one exchanges its job for the next, in one command with all slots that have
finished in the same iteration of the event loop.
"""

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from contextvars import ContextVar, copy_context
from dataclasses import dataclass
from functools import partial
from inspect import (
    isasyncgenfunction,
    isawaitable,
    iscoroutine,
    iscoroutinefunction,
    isgeneratorfunction,
    signature,
)
from itertools import islice
from math import inf
from queue import SimpleQueue
from traceback import format_exception_only
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from consensual import (
    ClusterError,
    ConsensualError,
    InvalidParameters,
    Lease,
    LeaseLost,
    OutcomeUnknown,
    UnknownAction,
    cluster_of,
    with_strict_result,
    with_timeout,
)
from consensual.collections.holding import insist
from consensual.collections.jobs import Assignment, Delivery, Outcome, Retry, check_seconds

if TYPE_CHECKING:
    from consensual.collections.queue import Queue

T = TypeVar('T')

MAX_BATCH = 128
"""Maximum number of jobs that one command exchanges."""

MAX_ERROR = 1000
"""Maximum number of characters of an error that the queue stores."""

RELEASE_TIME = 2.0
"""Seconds for which a caller that is leaving tries to report on its job."""

CLEANUP_TIME = 10.0
"""Seconds after which a stop cancels a handler again."""

PAUSE = 0.1
"""Seconds before a slot starts again, and between two looks at a `threading.Event`."""

UPGRADE_CHECK = 10.0
"""Seconds between two checks whether protocol version 4 has become active."""

DONE, RETURNED, UNREADABLE = Outcome('done'), Outcome('returned'), Outcome('unreadable')

logger = logging.getLogger('consensual')

_delivery: ContextVar[Delivery[Any]] = ContextVar('delivery')


class FailJob(Exception):
    """Raise this in a handler to fail its job for good: `FailJob('no address')`."""


class RetryJob(Exception):
    """Raise this in a handler to name the seconds until the next attempt. This attempt counts."""

    def __init__(self, delay: float, reason: str = '') -> None:
        self.delay, self.reason = max(float(delay), 0.0), reason
        check_seconds('delay', self.delay)
        super().__init__(delay, reason)

    def __str__(self) -> str:
        return self.reason or f'after {self.delay:g} s'


class _Unreadable(Exception):
    """The lease holds a job that does not fit to the classes of this process."""


def current_delivery() -> Delivery[Any]:
    """Return the job of the handler that calls this. Raises `RuntimeError` outside of `work`."""
    if (delivery := _delivery.get(None)) is None:
        raise RuntimeError('current_delivery() can be called only by a handler of Queue.work')
    return delivery


def outcome_of(error: BaseException, retry: Retry) -> Outcome:
    """Return the outcome of an attempt that has raised an exception."""
    text = ''.join(format_exception_only(error)).removeprefix(f'{__name__}.').strip()
    return Outcome(
        'hopeless' if isinstance(error, FailJob) else 'failed',
        error=text.encode(errors='backslashreplace').decode()[:MAX_ERROR],
        retry=retry,
        delay=error.delay if isinstance(error, RetryJob) else None,
    )


async def try_to_release(
    queue: 'Queue[T]', lease: Lease, outcome: Outcome, job: int | None
) -> None:
    """Report an outcome if that is quick. Otherwise the end of the lease returns the job.

    job: its id, for the log; None if the lease is not known to hold one.
    """
    try:
        async with asyncio.timeout(RELEASE_TIME):
            await insist(partial(queue.consensual_release, lease, outcome))
    except UnknownAction as error:
        logger.warning('a job goes back without its retry policy: %s', error)
    except (ConsensualError, TimeoutError) as error:
        _log_lost_report(job, error)


def _log_lost_report(job: int | None, error: Exception) -> None:
    if job is not None:
        logger.warning(
            'job %d may run again, or count as failed, because its report was not confirmed: %s',
            job,
            str(error) or f'no response within {RELEASE_TIME:g} s',
        )


@dataclass(frozen=True)
class Options(Generic[T]):
    """The arguments of `Queue.work`. A wrong one must raise at once, and not fail every job."""

    handler: Callable[[T], object]
    concurrency: int
    retry: Retry
    time_limit: float | None
    grace: float
    ttl: float
    stop: asyncio.Event | threading.Event | None

    def __post_init__(self) -> None:
        handler = self.handler
        if isgeneratorfunction(handler) or isasyncgenfunction(handler):
            raise TypeError(f'invalid handler {handler!r}: a generator would not run; remove yield')
        try:
            with suppress(ValueError):  # a builtin without a signature
                signature(handler, follow_wrapped=False).bind(None)
        except TypeError as error:
            raise TypeError(
                f'invalid handler {handler!r}: pass a function that takes the item ({error})'
            ) from None
        check_retry(self.retry)
        if self.concurrency < 1:
            raise ValueError(f'invalid concurrency {self.concurrency!r}: pass at least 1')
        if self.time_limit is not None and not self.time_limit > 0:
            raise ValueError(f'invalid time_limit {self.time_limit!r}: pass seconds, or None')
        check_seconds('grace', self.grace)


def check_retry(retry: object) -> None:
    """Raise `TypeError` unless that is a policy."""
    if not isinstance(retry, Retry):
        raise TypeError(f'invalid retry {retry!r}: pass a policy, such as Retry(attempts=3)')


class Worker(Generic[T]):
    """One call of `Queue.work`: starts and stops the slots, and has what they share.

    id: its first lease.
    is_upgraded: protocol version 4 is active.
    can_exchange: also, no subclass has replaced `claim` or `finish`, which an exchange bypasses.
    """

    def __init__(self, queue: 'Queue[T]', options: Options[T]) -> None:
        self.queue, self.options = queue, options
        self.is_async = any(
            map(iscoroutinefunction, (options.handler, type(options.handler).__call__))
        )
        self.id = 0
        self.is_upgraded = self.can_exchange = self._is_stopping = False
        self._loop = asyncio.get_running_loop()
        self._exchange = with_strict_result(queue.consensual_exchange)
        self._finished: dict[tuple[Lease, int], asyncio.Future[Assignment[T] | None]] = {}
        self._senders: dict[asyncio.Task[None], None] = {}
        self._checking = asyncio.Lock()
        self._checked_at = self._warned_at = -inf

    @property
    def is_stopping(self) -> bool:
        """Whether no further job may start."""
        stop = self.options.stop
        if stop is not None and stop.is_set():
            self._is_stopping = True
        return self._is_stopping

    async def run(self) -> None:
        """Work until a stop, or until a slot has an error that waiting cannot cure."""
        slots = [_Slot(self) for _ in range(self.options.concurrency)]
        waiting = asyncio.create_task(self._wait_for_stop())
        tasks = [waiting, *(slot.start() for slot in slots)]
        cancellation = None
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError as error:
            cancellation = error
        self._is_stopping = True
        waiting.cancel()
        for slot in slots:
            slot.stop_waiting()
        seconds = self.options.grace
        if busy := sum(slot.has_job for slot in slots):
            logger.info('a worker stops, and waits up to %g s for %d running job(s)', seconds, busy)
        while running := [task for task in tasks if not task.done()] or self._cancel_senders():
            try:
                await asyncio.wait(running, timeout=seconds)
            except asyncio.CancelledError as error:  # ends the time of grace
                cancellation = error
            seconds = CLEANUP_TIME
            for slot in slots:
                slot.interrupt()
        errors = [task.exception() for task in tasks if not task.cancelled()]
        if first := next(filter(None, [cancellation, *errors]), None):
            raise first

    def _cancel_senders(self) -> list[asyncio.Task[None]]:
        """Cancel the exchanges that have outlasted their slots, and return them."""
        return [sender for sender in self._senders if sender.cancel()]

    async def _wait_for_stop(self) -> None:
        stop = self.options.stop or asyncio.Event()
        if isinstance(stop, asyncio.Event):
            await stop.wait()
            return
        # A thread that waited for the event could not be ended if the worker stops otherwise.
        while not self.is_stopping:  # noqa: ASYNC110
            await asyncio.sleep(PAUSE)

    async def choose_commands(self) -> None:
        """Update `is_upgraded` and `can_exchange`."""
        async with self._checking:
            if self.is_upgraded or self._loop.time() < self._checked_at + UPGRADE_CHECK:
                return
            if await cluster_of(self.queue).find_protocol_version() >= 4:
                self.can_exchange = await self.queue.consensual_is_plain()
                self.is_upgraded = True
            elif self._checked_at == -inf:
                logger.warning(
                    'until protocol version 4 is active, work() treats jobs as take() does: it is '
                    'slower, retries early, counts each delivery, and ignores unknown fields. '
                    'Upgrade all members, and run `consensual upgrade`'
                )
            self._checked_at = self._loop.time()

    def warn(self, text: str, error: Exception) -> None:
        """Log what all slots may meet at once, at most once a second."""
        if self._loop.time() >= self._warned_at + 1:
            self._warned_at = self._loop.time()
            logger.warning(text, error)

    def exchange(
        self, lease: Lease, token: int, outcome: Outcome
    ) -> Awaitable[Assignment[T] | None]:
        """Report the outcome of a delivery once, and return the next job of that lease."""
        if outcome is not DONE:
            return self._exchange_alone(lease, token, outcome)
        future = self._finished[lease, token] = self._loop.create_future()
        if len(self._finished) % MAX_BATCH == 1:
            sender = self._loop.create_task(self._exchange_finished())
            self._senders[sender] = None
            sender.add_done_callback(self._senders.pop)
        return future

    async def _exchange_alone(
        self, lease: Lease, token: int, outcome: Outcome
    ) -> Assignment[T] | None:
        [job] = await self._exchange([(lease, token)], outcome, goes_on=not self.is_stopping)
        return job

    async def _exchange_finished(self) -> None:
        if asyncio.current_task() not in self._senders:  # an eager task: let the others finish
            await asyncio.sleep(0)
        deliveries = [*islice(self._finished, MAX_BATCH)]
        futures = [*map(self._finished.pop, deliveries)]
        try:
            jobs = await self._exchange(deliveries, None, goes_on=not self.is_stopping)
        except Exception as error:  # noqa: BLE001 - the slots handle it
            for future in futures:
                if not future.done():
                    future.set_exception(error)
            return
        for future, job in zip(futures, jobs, strict=True):
            if not future.done():
                future.set_result(job)


class _Slot(Generic[T]):
    """Takes one job after another.

    Each handler runs in a task of its own, so it cannot hide a cancellation from the slot, and
    leaves no context variables to the next job.
    """

    _task: asyncio.Task[None]

    def __init__(self, worker: Worker[T]) -> None:
        self._worker, self._queue, self._options = worker, worker.queue, worker.options
        self._loop, self._thread = asyncio.get_running_loop(), _Thread()
        self._job: int | None = None  # the id, from the start of a job until it is reported
        self._attempt: asyncio.Task[Outcome] | None = None
        self._is_grace_over = False
        self._limit: asyncio.Timeout | None = None  # of `_take_jobs`, while that runs

    @property
    def has_job(self) -> bool:
        """Whether a job runs or is being reported."""
        return self._job is not None

    def start(self) -> asyncio.Task[None]:
        """Return a task that ends after a stop."""
        self._task = asyncio.create_task(self._run())
        self._task.add_done_callback(lambda _: self._thread.shutdown())
        return self._task

    def stop_waiting(self) -> None:
        """End now, unless there is a job."""
        if not self.has_job:
            self._task.cancel()

    def interrupt(self) -> None:
        """Cancel the handler, or limit the time for its report: the time of grace is over."""
        self._is_grace_over = True
        if self._attempt is not None:
            self._attempt.cancel()
        elif self._limit is not None and self._limit.when() is None:
            self._limit.reschedule(self._loop.time() + RELEASE_TIME)

    @property
    def _is_interrupted(self) -> bool:
        return self._is_grace_over or self._task.cancelling() > 0

    # Taking and reporting.

    async def _run(self) -> None:
        worker = self._worker
        while not worker.is_stopping:
            try:
                async with cluster_of(self._queue).lease(ttl=self._options.ttl) as lease:
                    await self._use(lease)
            except _Unreadable as error:
                worker.warn(
                    'a job goes back for a newer worker, as this one cannot read it: %s', error
                )
            except (ClusterError, LeaseLost, OutcomeUnknown) as error:
                if self._job is None:
                    worker.warn('a worker goes on waiting for jobs: %s', error)
                else:
                    logger.warning('job %d may run again: %s', self._job, error, exc_info=error)
            else:
                self._job = None
                continue
            self._job = None
            await asyncio.sleep(PAUSE)

    async def _use(self, lease: Lease) -> None:
        """Work with a lease. It must end afterwards."""
        worker = self._worker
        worker.id = worker.id or lease
        await worker.choose_commands()
        try:
            await self._take_jobs_within_limit(lease)
        except asyncio.CancelledError:
            if worker.is_stopping and worker.is_upgraded:  # a claim may be on its way
                await try_to_release(self._queue, lease, RETURNED, self._job)
            raise

    async def _take_jobs_within_limit(self, lease: Lease) -> None:
        self._limit = limit = asyncio.timeout(None)
        try:
            async with limit:
                await self._take_jobs(lease)
        except TimeoutError as error:
            if not limit.expired():
                raise
            _log_lost_report(self._job, error)
        finally:
            self._limit = None

    async def _take_jobs(self, lease: Lease) -> None:
        try:
            if self._worker.can_exchange:
                await self._exchange_jobs(lease)
            else:
                await self._claim_and_finish(lease)
        except _Unreadable:
            await self._release(lease, UNREADABLE)
            raise
        except OutcomeUnknown:  # of a claim
            await self._release(lease, RETURNED)
            raise

    async def _exchange_jobs(self, lease: Lease) -> None:
        worker, claim = self._worker, with_strict_result(self._queue.consensual_claim)
        while not worker.is_stopping:
            job = await self._read(lease, claim(lease, worker.id, self._options.retry))
            while job is not None:
                outcome = await self._work_on(lease, job)
                job = await self._read(
                    lease, self._report(partial(worker.exchange, lease, job[3]), outcome)
                )
            self._job = None

    async def _claim_and_finish(self, lease: Lease) -> None:
        """Do one job with the commands of `take`."""
        queue, is_upgraded = self._queue, self._worker.is_upgraded
        try:
            taken = await with_timeout(queue.claim, None if is_upgraded else UPGRADE_CHECK)(lease)
        except TimeoutError:
            return
        except ConsensualError:
            raise
        except ValueError as error:
            raise _Unreadable(error) from error
        held = await self._read_held(lease) if is_upgraded else None
        keeps_result = held is not None and held[4]
        job = taken.item, taken.id, taken.attempt, taken.token, keeps_result
        outcome = await self._work_on(lease, job)
        if is_upgraded:
            await self._report(partial(queue.consensual_release, lease), outcome)
        elif outcome is DONE:
            await insist(partial(queue.finish, lease, taken.id))
        elif not self._worker.is_stopping:  # the only way to delay the job is to keep it
            self._job = None
            delay = self._options.retry.delay_after(taken.attempt, taken.id)
            await asyncio.sleep(min(delay, UPGRADE_CHECK))

    async def _release(self, lease: Lease, outcome: Outcome) -> None:
        if self._worker.is_upgraded:
            await insist(partial(self._queue.consensual_release, lease, outcome))

    async def _report(
        self, send: Callable[[Outcome], Awaitable[Assignment[T] | None]], outcome: Outcome
    ) -> Assignment[T] | None:
        try:
            return await insist(partial(send, outcome))
        except InvalidParameters as error:
            if outcome.result is None:
                raise
            failure = FailJob(
                'the work was done, but its result cannot be kept. Return JSON values within '
                f'1 MiB, such as dataclasses.asdict(result) for a dataclass ({error})'
            )
        logger.error('job %d has failed: %s', self._job, failure)
        return await insist(partial(send, outcome_of(failure, self._options.retry)))

    async def _read(
        self, lease: Lease, call: Awaitable[Assignment[T] | None]
    ) -> Assignment[T] | None:
        """Return the job that a call takes, even if its result is spoilt by another slot's job."""
        try:
            return await call
        except ConsensualError as error:
            if type(error) is not ConsensualError:  # otherwise the result was too large
                raise
        except ValueError:
            pass
        return await self._read_held(lease)

    async def _read_held(self, lease: Lease) -> Assignment[T] | None:
        """Return the job of a lease. Raises `_Unreadable` if a part of its item would be lost."""
        queue = self._queue
        try:
            return await insist(partial(with_strict_result(queue.consensual_held), lease))
        except ValueError as error:
            unreadable = _Unreadable(error)
        # Only the nodes know whether the unknown fields have their defaults, as in all old jobs.
        with suppress(ValueError):
            job = await insist(partial(queue.consensual_held, lease))
            if job is None or await insist(partial(queue.consensual_has_item, job[1], job[0])):
                return job
        raise unreadable

    # Running the handler.

    async def _work_on(self, lease: Lease, job: Assignment[T]) -> Outcome:
        item, self._job, attempt, token, keeps_result = job
        if self._worker.is_stopping:
            return RETURNED
        delivery = Delivery(item, self._job, attempt, token)
        self._attempt = self._loop.create_task(self._handle(delivery, keeps_result))
        try:
            outcome = await self._attempt
        except asyncio.CancelledError:  # before its first step, or after its last
            outcome = RETURNED
        self._attempt = None
        if self._task.cancelling():  # the lease is lost, or the event loop ends
            if outcome is not RETURNED and self._worker.is_upgraded:
                await try_to_release(self._queue, lease, outcome, self._job)
            raise asyncio.CancelledError
        if self._is_grace_over:
            self.interrupt()
        return outcome

    async def _handle(self, delivery: Delivery[T], keeps_result: bool) -> Outcome:
        _delivery.set(delivery)
        began_at = self._loop.time()
        try:
            if self._worker.is_async:
                result = self._options.handler(delivery.item)
            else:
                result, raised = await self._call_in_thread(delivery)
                if raised is not None:
                    return self._fail(delivery, raised)
            if isawaitable(result):
                result = await self._await(result, began_at)
        except (Exception, asyncio.CancelledError) as error:
            if not self._is_interrupted:
                return self._fail(delivery, error)
            if isinstance(error, Exception):
                logger.warning('job %d failed after it was cancelled', delivery.id, exc_info=error)
            return RETURNED
        return Outcome('done', result) if keeps_result and result is not None else DONE

    async def _await(self, call: Awaitable[object], began_at: float) -> object:
        """Return the result, unless the handler was cancelled: it may have caught that."""
        limit, result = self._options.time_limit, None
        if self._is_interrupted and iscoroutine(call):  # while a thread made it
            call.close()
        elif limit is None:
            result = await call
        else:
            cause = None
            try:
                async with asyncio.timeout_at(began_at + limit) as timeout:
                    result = await call
            except TimeoutError as error:
                if not timeout.expired():
                    raise
                cause = error.__cause__
            if timeout.expired():
                raise TimeoutError(f'the job has exceeded its time limit of {limit:g} s') from cause
        if self._is_interrupted:
            raise asyncio.CancelledError
        return result

    async def _call_in_thread(self, delivery: Delivery[T]) -> tuple[object, BaseException | None]:
        """Return the result and the exception of the handler. Nothing ends the wait for them."""
        call = partial(copy_context().run, _catch, self._options.handler, delivery.item)
        future = self._loop.run_in_executor(self._thread, call)
        seconds = self._options.time_limit
        while not future.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([future], timeout=seconds)
            seconds = None
            if not future.done():
                logger.warning(
                    'job %d should end now, but a thread cannot be stopped: waiting for it',
                    delivery.id,
                )
        return future.result()

    def _fail(self, delivery: Delivery[T], error: BaseException) -> Outcome:
        outcome = outcome_of(error, self._options.retry)
        text = 'attempt %d of job %d has failed: %s'
        logger.warning(text, delivery.attempt, delivery.id, outcome.error, exc_info=error)
        return outcome


def _catch(handler: Callable[[T], object], item: T) -> tuple[object, BaseException | None]:
    try:
        return handler(item), None
    except BaseException as error:  # noqa: BLE001 - a future of asyncio refuses `StopIteration`
        return None, error


class _Thread(Executor):
    """One thread for calls that raise nothing. It lasts, so handlers can keep connections in it.

    `ThreadPoolExecutor` refuses calls once the main thread has ended, and keeps the process alive
    after a second Ctrl-C, when nobody renews the lease of its job.
    """

    def __init__(self) -> None:
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._is_started = False

    def submit(self, call: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Return the future of a call."""
        if not self._is_started:
            threading.Thread(target=self._run, name='consensual worker', daemon=True).start()
            self._is_started = True
        future = Future[T]()
        self._calls.put(lambda: future.set_result(call(*args, **kwargs)))
        return future

    def shutdown(self, *_: object, **__: object) -> None:
        """Let the thread end."""
        self._calls.put(None)

    def _run(self) -> None:
        for call in iter(self._calls.get, None):
            call()

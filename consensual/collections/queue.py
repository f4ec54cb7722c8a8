"""`Queue`: a work queue whose jobs come back if a worker fails.

Applications have subclasses of it, which may have any name that a release adds. So the library
never calls a public method that came after protocol version 3. What it does call begins with
`consensual_`, or with two underscores.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from heapq import heapify, heappop, heappush, nsmallest
from itertools import islice
from math import inf
from typing import Generic, Literal, TypeVar
from weakref import WeakKeyDictionary

from consensual import (
    ConsensualError,
    Lease,
    Metric,
    QuotaUsage,
    Table,
    at_caller,
    cluster_of,
    command,
    context,
    direct,
    estimate_size,
    metrics,
    on_lease_end,
    query,
    with_timeout,
    within_quota,
)
from consensual.collections.holding import hold, insist
from consensual.collections.jobs import (
    Assignment,
    Delivery,
    FailedJob,
    Holder,
    Job,
    JobStatus,
    Kept,
    Ledger,
    Notes,
    Outcome,
    QueueSizes,
    Retry,
    check_seconds,
)
from consensual.collections.worker import Options, Worker, check_retry, outcome_of, try_to_release

T = TypeVar('T')

# Replicated state depends on these values, so only a new protocol version can change them.

EXCHANGE_SIZE = 1 << 20
"""Bytes of jobs after which one exchange delivers no further ones."""

NOTES_SIZE = TIMER_SIZE = 200
"""Bytes that `Notes` count towards the quota beside their texts, and the timer of a `put`."""

PAGE = 1000
"""The number of failed jobs that one command retries or drops."""

PUT_ASIDE = Retry(delay=1.0, factor=2.0, max_delay=300.0)
"""How long a job waits if it is not for the worker that would get it."""

LEASE_ENDED = 'its lease has ended: the worker died or was cut off, or left take() by an exception'


def _has_ledger() -> bool:
    return 'consensual 4' in context().changes


def _lowest_id() -> int:
    """Return 0, or after a recovery a number above the ids of all jobs that may have been lost."""
    now = context()
    return now.token - now.index if _has_ledger() else 0


def _timer_of(number: int) -> str:
    return f'consensual {number}'


def _check_limits(*limits: int | None) -> None:
    if any(each is not None and each < 1 for each in limits):
        raise ValueError('max_size and max_attempts must be at least 1, or None for no limit')


@dataclass(kw_only=True)
class Queue(Generic[T]):
    """A work queue. A job stays in it until a worker has finished it.

    **A job can be delivered more than once**: a worker may fail after its work, and before the
    cluster knows. Make the work safe to repeat, for example with `Delivery.id`.

    The settings are replicated state. After the first start, only `configure` changes them.

    max_size: `put` waits while the queue has this many jobs, apart from failed ones.
    max_attempts: a job that was delivered this often is moved to the failed ones. None: never.
    retry_delay: the least seconds between two attempts of a job.
    """

    max_size: int | None = None
    max_attempts: int | None = 5
    retry_delay: float = 0.0
    # Each job is in `failed`, or in `jobs` and in exactly one of `ready`, `delayed` and `taken`.
    jobs: dict[int, Job[T]] = field(default_factory=dict)
    ready: list[tuple[int, int]] = field(default_factory=list)  # a heap of (priority, id)
    delayed: dict[int, float] = field(default_factory=dict)  # until when
    taken: dict[Lease, dict[int, None]] = field(default_factory=dict)
    failed: dict[int, Job[T]] = field(default_factory=dict)
    last_id: int = 0
    consensual_ledger: Ledger = field(default_factory=Ledger, compare=False, repr=False)
    consensual_size: QuotaUsage = field(default=0, compare=False, repr=False)

    def __post_init__(self) -> None:
        _check_limits(self.max_size, self.max_attempts)

    # Producers.

    def _has_room(self) -> bool:
        return self.max_size is None or len(self.jobs) < self.max_size

    def __can_put(self) -> bool:
        return Queue._has_room(self) and self.__may_grow()

    def __has_key(self, key: str | None) -> bool:
        return self.__find_key(key) is not None

    def __may_grow(self) -> bool:
        return self.__is_miscounted() or within_quota(self)

    def __is_miscounted(self) -> bool:
        """Return whether a command of the application has emptied the queue by its attributes."""
        return self.consensual_size != 0 and not (
            self.jobs or self.failed or self.consensual_ledger.kept
        )

    def __find_key(self, key: str | None) -> int | None:
        number = None if key is None else self.consensual_ledger.keys.get(key)
        return number if number in self.jobs else None

    @command(when=__can_put, unless=__has_key)
    def put(
        self,
        item: T,
        *,
        priority: int = 0,
        delay: float = 0.0,
        key: str | None = None,
        keep: float = 0.0,
    ) -> int:
        """Add a job, and return its id. Waits while the queue is full, or has no leader.

        priority: jobs with a lower number are delivered first; equal ones in the order of `put`.
        delay: seconds before which the job is not delivered. It needs a timer meanwhile.
        key: while a job with this key is ready, delayed or taken, only return the id of that one.
        keep: seconds for which `status` and `wait` know the job after its end, with the result of
            its handler. That must be JSON within 1 MiB.
        """
        if (key is not None or keep) and not _has_ledger():  # by `direct`
            raise RuntimeError('key and keep need protocol version 4: run `consensual upgrade`')
        check_seconds('keep', keep)
        if (number := self.__find_key(key)) is not None:
            return number
        if not self._has_room():
            raise OverflowError(f'the queue is full: it has {len(self.jobs)} jobs')
        if self.__is_miscounted():
            self.consensual_size = 0
            self.consensual_ledger.forget_jobs()
        within_quota(self)
        number, job = max(self.last_id, _lowest_id()) + 1, Job(item, priority)
        size = estimate_size(self, jobs={number: job})
        if size and delay > 0:
            size += TIMER_SIZE
        self._offer(number, job, delay)
        self.last_id = number
        self.__charge(job, size)
        if keep:
            self.__open_notes(number).keep = keep
        if key is not None:
            self.__open_notes(number).key = key
            self.consensual_ledger.keys[key] = number
            self.__charge(job, 2 * len(key.encode()))
        return number

    def _offer(self, number: int, job: Job[T], delay: float) -> None:
        if delay > 0:
            key = _timer_of(number) if _has_ledger() else None
            context().call_later(delay, self.end_delay, number, key=key)  # first: it can raise
            self.delayed[number] = context().time + delay
        else:
            heappush(self.ready, (job.priority, number))
            if _has_ledger():
                self.consensual_ledger.count_ready(job, context().time)
        self.jobs[number] = job

    @command
    def end_delay(self, id: int) -> None:  # noqa: A002
        """Make a delayed job ready. Its timer calls this."""
        if self.delayed.get(id, inf) <= context().time:  # the timer may be from a replaced queue
            del self.delayed[id]
            self.consensual_ledger.next_suspects.pop(id, None)
            self._offer(id, self.jobs[id], 0)

    @command
    def cancel(self, id: int) -> bool:  # noqa: A002
        """Remove a job that is ready or delayed; return whether it was."""
        if not _has_ledger():  # by `direct`
            raise RuntimeError('cancel needs protocol version 4: run `consensual upgrade`')
        if self.__find_status(id).state not in ('ready', 'delayed'):
            return False
        self.__remove(id, 'cancelled')
        if self.delayed.pop(id, None) is None:
            self.consensual_ledger.cancelled += 1
            self.__skip_cancelled()
        else:
            context().cancel(_timer_of(id))
            self.consensual_ledger.next_suspects.pop(id, None)
        return True

    def __skip_cancelled(self) -> None:
        """Remove cancelled jobs from the heap when that is cheap: at its top, or many at once."""
        ledger = self.consensual_ledger
        if 2 * ledger.cancelled > len(self.ready):
            self.ready = [entry for entry in self.ready if entry[1] in self.jobs]
            heapify(self.ready)
            ledger.cancelled = 0
        while ledger.cancelled and self.ready[0][1] not in self.jobs:
            heappop(self.ready)
            ledger.cancelled -= 1

    @query
    def status(self, id: int) -> JobStatus:  # noqa: A002
        """Return the state of a job, with its attempts, its last error and its result."""
        return self.__find_status(id)

    def __find_status(self, number: int) -> JobStatus:
        if (job := self.jobs.get(number) or self.failed.get(number)) is None:
            kept = self.consensual_ledger.kept.get(number)
            return JobStatus('gone') if kept is None else kept.status
        error = self.__read_notes(number).error
        if number in self.failed:
            return JobStatus('failed', job.attempts, error)
        if number in self.delayed:
            return JobStatus('delayed', job.attempts, error)
        is_taken = job.attempts > 0 and any(number in held for held in self.taken.values())
        return JobStatus('taken' if is_taken else 'ready', job.attempts, error)

    @at_caller
    async def wait(self, id: int, *, timeout: float | None = None) -> JobStatus:  # noqa: A002
        """Wait until a job is done, has failed or is cancelled, and return its `status`.

        timeout: seconds after which this raises `TimeoutError`; None for no limit.
        """
        ends = cluster_of(self).watch(self.consensual_end, id)
        async with asyncio.timeout(timeout):
            while True:
                if (status := await insist(ends.__anext__)) is not None:
                    return status

    @query
    def consensual_end(self, id: int) -> JobStatus | None:  # noqa: A002
        """For `wait`: return the status of a job if it has ended."""
        return None if id in self.jobs else self.__find_status(id)

    # Workers.

    @at_caller(cleans_up=True)
    async def work(
        self,
        handler: Callable[[T], object],
        concurrency: int = 1,
        *,
        retry: Retry = Retry(),  # noqa: B008 - it is frozen
        time_limit: float | None = None,
        grace: float = 20.0,
        ttl: float = 10.0,
        stop: asyncio.Event | threading.Event | None = None,
    ) -> None:
        """Run jobs until a stop: `await queue.work(send, concurrency=16)`.

        A job is done when its handler returns. Failed attempts, lost leases and outages are logged,
        and the worker goes on. Cancellation stops it, and so does Ctrl-C in the blocking form.

        handler: gets the item; see also `current_delivery`, `FailJob` and `RetryJob`. A plain
            function runs in a thread. An awaitable that it returns is awaited.
        concurrency: the number of jobs that run at a time. No job is taken ahead.
        retry: when a job is tried again, after an exception or after the death of this process.
        time_limit: seconds after which a handler is cancelled, and its attempt has failed. A thread
            cannot be stopped: there is a warning, its job stays held, and its outcome counts.
        grace: seconds that running jobs get after a stop; a further cancellation ends them. Then
            the jobs are cancelled, and go back uncounted. Threads are waited for. In an outage, the
            stop takes a few seconds more. A second Ctrl-C ends the blocking form at once, and under
            `asyncio.run` it stops a node in this process: running attempts may then count as lost.
        ttl: seconds after which the cluster notices that this process has failed.
        stop: an event that stops the worker. Then this call returns.

        Raises only errors that waiting cannot cure, such as `ClientClosed` and `NodeStopped`.
        """
        await Worker(self, Options(handler, concurrency, retry, time_limit, grace, ttl, stop)).run()

    @at_caller(cleans_up=True)
    @asynccontextmanager
    async def take(
        self, *, timeout: float | None = None, ttl: float = 10.0, retry: Retry | None = None
    ) -> AsyncIterator[T]:
        """Wait for a job, and work on it: `async with queue.take() as item:`.

        The job is done when the body ends without an exception. It comes back to the queue if the
        body raises or is cancelled, or `ttl` seconds after this process has failed.

        timeout: seconds to wait for a job; None for no limit.
        retry: with a policy, the queue treats an exception of the body as one in `work`.

        Raises `TimeoutError`. Raises `LeaseLost` if the lease could not be renewed while the body
        ran: that is cancelled then, and another worker may get the job.
        """
        policy = {} if retry is None else {'retry': retry}  # a subclass may lack the parameter
        async with self.receive(timeout=timeout, ttl=ttl, **policy) as delivery:
            yield delivery.item

    @at_caller(cleans_up=True)
    @asynccontextmanager
    async def receive(
        self, *, timeout: float | None = None, ttl: float = 10.0, retry: Retry | None = None
    ) -> AsyncIterator[Delivery[T]]:
        """Like `take`, but yield the item together with its id, attempt and fencing token."""
        if retry is not None:
            check_retry(retry)
        holding = hold(
            self, lambda lease, seconds: with_timeout(self.claim, seconds)(lease), timeout, ttl
        )
        async with holding as (lease, delivery):
            try:
                yield delivery
            except Exception as error:
                if retry is not None:
                    await try_to_release(self, lease, outcome_of(error, retry), delivery.id)
                raise
            await insist(lambda: self.finish(lease, delivery.id))
            if await _is_plain(self):
                cluster_of(self).reuse_lease(lease)

    def __has_ready(self) -> bool:
        """Return whether a job is ready. With one function, `take` and `work` share a line."""
        return bool(self.ready)

    @command(when=__has_ready)
    def claim(self, lease: Lease) -> Delivery[T]:
        """Wait for a job, and take it with a lease. One lease can hold several jobs."""
        number, job = self.__pop_ready()
        self.__hold(lease, number, job)
        token = context().token
        if _has_ledger():
            token = self.consensual_ledger.issue_token(token)
        return Delivery(job.item, number, job.attempts, token)

    @command(urgent=True)
    def finish(self, lease: Lease, id: int) -> None:  # noqa: A002
        """Remove a job that is done. Does nothing unless this lease holds it."""
        if self.taken.get(lease, {}).pop(id, False) is None:
            self.__remove(id, 'done')
            self.consensual_ledger.finished += _has_ledger()

    @on_lease_end
    def take_back(self, lease: Lease) -> None:
        """Put the jobs of a lease back, or move them to the failed ones."""
        ledger = self.consensual_ledger
        holder = ledger.holders.pop(lease, None)
        ledger.released.pop(lease, None)
        for number in self.taken.pop(lease, ()):
            if holder is not None:
                self.__clear_suspect(holder, number)
                self.__open_notes(number).losses += 1
            retry = self.__read_notes(number).retry if holder is None else holder.retry
            self.__fail(number, Outcome('failed', error=LEASE_ENDED, retry=retry))

    # The calls of `Worker`.

    @query
    def consensual_is_plain(self) -> bool:
        """For workers: return False if a subclass takes or returns jobs in its own way."""
        names = 'claim', 'finish', 'take_back'
        return all(getattr(type(self), name) is getattr(Queue, name) for name in names)

    @command(when=__has_ready)
    def consensual_claim(self, lease: Lease, worker: int, retry: Retry) -> Assignment[T] | None:
        """For `work`: wait for a job, and take it unless it is for another worker."""
        ledger = self.consensual_ledger
        ledger.began_at = ledger.began_at or int(context().time) + 1
        ledger.holders[lease] = holder = Holder(worker, retry)
        self.__assign(lease, holder, context().token)
        return self.__find_held(lease)

    @command(urgent=True)
    def consensual_exchange(
        self, deliveries: list[tuple[Lease, int]], outcome: Outcome | None, goes_on: bool
    ) -> list[Assignment[T] | None]:
        """For `work`: end deliveries, take the next jobs, and return what each lease holds now.

        A delivery is named by its lease and token, so a repeated or late command changes nothing.

        outcome: None if they are done.
        """
        holders, lowest, size = self.consensual_ledger.holders, context().token, 0
        outcome = outcome or Outcome('done')
        for lease, token in deliveries:
            holder, held = holders.get(lease), self.taken.get(lease)
            if holder is None or holder.token != token or not held:
                continue
            self.__settle(lease, next(iter(held)), outcome)
            if goes_on and size < EXCHANGE_SIZE:
                size += self.__assign(lease, holder, lowest)
        return [self.__find_held(lease) for lease, _ in deliveries]

    @command(urgent=True)
    def consensual_release(self, lease: Lease, outcome: Outcome) -> None:
        """For workers: end whatever delivery a lease has. A late claim then takes nothing."""
        ledger = self.consensual_ledger
        ledger.released[lease] = None
        for number in [*self.taken.get(lease, ())]:
            if outcome.kind != 'done' or lease in ledger.holders:
                self.__settle(lease, number, outcome)
                continue
            direct(self.finish)(lease, number)  # that of a subclass
            self.__keep_result(number, outcome.result)

    @query
    def consensual_held(self, lease: Lease) -> Assignment[T] | None:
        """For `work`: return the job of a lease."""
        return self.__find_held(lease)

    @query
    def consensual_has_item(self, id: int, item: T) -> bool:  # noqa: A002
        """For `work`: return whether a job's item is this one, with the defaults of the node."""
        return id in self.jobs and bool(self.jobs[id].item == item)

    # The steps in the life of a job.

    def __pop_ready(self) -> tuple[int, Job[T]]:
        _, number = heappop(self.ready)
        job, ledger = self.jobs[number], self.consensual_ledger
        ledger.uncount_ready(job)
        if ledger.cancelled:
            self.__skip_cancelled()
        return number, job

    def __hold(self, lease: Lease, number: int, job: Job[T]) -> None:
        job.attempts += 1
        self.taken.setdefault(lease, {})[number] = None

    def __assign(self, lease: Lease, holder: Holder, lowest_token: int) -> int:
        """Give the next job, if any, to a lease of `work`. Return its size."""
        ledger = self.consensual_ledger
        if not self.ready or lease in ledger.released:
            return 0
        number, job = self.__pop_ready()
        is_suspect = number in ledger.notes and self.__is_suspect(number, holder.retry)
        if is_suspect and ledger.suspects.setdefault(holder.worker, number) != number:
            self.__put_aside(number)
            if number in self.delayed:
                ledger.next_suspects[number] = None
            return 0
        self.__hold(lease, number, job)
        holder.token = ledger.issue_token(lowest_token)
        return job.size

    def __is_suspect(self, number: int, retry: Retry) -> bool:
        """Return whether a job may be killing its workers. Each runs one such job at a time.

        So a sound job stops sharing the fate of a deadly one. One loss is no evidence, and would
        slow down all jobs of a lost host; but it must do if only one attempt is left.
        """
        losses = self.__read_notes(number).losses
        is_last = self.jobs[number].attempts + 1 >= self.__find_limit(retry)
        return losses >= (1 if is_last else 2)

    def __clear_suspect(self, holder: Holder, number: int) -> None:
        """If a worker has run that job as its suspect, make the next one ready."""
        ledger = self.consensual_ledger
        if ledger.suspects.get(holder.worker) != number:
            return
        del ledger.suspects[holder.worker]
        if ledger.next_suspects:
            following = min(ledger.next_suspects)
            del ledger.next_suspects[following]
            if self.delayed.pop(following, None) is not None:
                context().cancel(_timer_of(following))
                self._offer(following, self.jobs[following], 0)

    def __find_limit(self, retry: Retry | None) -> float:
        if retry is not None and retry.attempts is not None:
            return retry.attempts
        return inf if self.max_attempts is None else self.max_attempts

    def __find_held(self, lease: Lease) -> Assignment[T] | None:
        ledger = self.consensual_ledger
        for number in self.taken.get(lease, ()):
            job, holder, notes = self.jobs[number], ledger.holders.get(lease), ledger.notes
            keeps_result = number in notes and notes[number].keep > 0
            return job.item, number, job.attempts, holder.token if holder else 0, keeps_result
        return None

    def __settle(self, lease: Lease, number: int, outcome: Outcome) -> None:
        """End a delivery."""
        ledger = self.consensual_ledger
        del self.taken[lease][number]
        if ledger.suspects and lease in ledger.holders:
            self.__clear_suspect(ledger.holders[lease], number)
        match outcome.kind:
            case 'done':
                self.__remove(number, 'done')
                self.__keep_result(number, outcome.result)
                ledger.finished += 1
            case 'failed' | 'hopeless':
                self.__fail(number, outcome)
            case 'returned':
                self.jobs[number].attempts -= 1
                self.__offer_again(number, 0)
            case 'unreadable':
                self.jobs[number].attempts -= 1
                self.__put_aside(number)

    def __fail(self, number: int, outcome: Outcome) -> None:
        """Plan the next attempt of a job, or move it to the failed ones."""
        job, retry = self.jobs[number], outcome.retry
        if _has_ledger():
            notes = self.__open_notes(number)
            self.__charge(job, len(outcome.error.encode()) - len(notes.error.encode()))
            notes.error, notes.failed_at = outcome.error, context().time
            notes.retry = retry
        if outcome.kind == 'hopeless' or job.attempts >= self.__find_limit(retry):
            self.failed[number] = self.jobs.pop(number)
            self.__free_key(number)
            return
        delay = self.retry_delay
        if outcome.delay is not None:
            delay = outcome.delay
        elif retry is not None:
            delay = max(delay, retry.delay_after(job.attempts, number))
        self.__offer_again(number, delay)
        self.consensual_ledger.retried += _has_ledger()

    def __put_aside(self, number: int) -> None:
        notes = self.__open_notes(number)
        notes.refusals += 1
        self.__offer_again(number, PUT_ASIDE.delay_after(notes.refusals, number))

    def __offer_again(self, number: int, delay: float) -> None:
        try:
            self._offer(number, self.jobs[number], delay)
        except ConsensualError:  # no timer is left: too early is better than never
            self._offer(number, self.jobs[number], 0)

    def __remove(self, number: int, state: Literal['done', 'cancelled']) -> None:
        job, ledger = self.jobs.pop(number), self.consensual_ledger
        self.consensual_size -= job.size
        ledger.uncount_ready(job)
        if number not in ledger.notes:
            return
        self.__free_key(number)
        notes = ledger.notes.pop(number)
        if notes.keep > 0:
            with suppress(ConsensualError):  # no timer is left, so it would never expire
                context().call_later(notes.keep, self.consensual_expire, number)
                status = JobStatus(state, job.attempts, notes.error)
                self.__keep(number, Kept(status, context().time + notes.keep))

    def __keep_result(self, number: int, result: object) -> None:
        if result is not None and (kept := self.consensual_ledger.kept.get(number)) is not None:
            self.consensual_size -= kept.size
            self.__keep(number, Kept(replace(kept.status, result=result), kept.until))

    def __keep(self, number: int, kept: Kept) -> None:
        kept.size = estimate_size(self, consensual_ledger=Ledger(kept={number: kept}))
        self.consensual_size += kept.size
        self.consensual_ledger.kept[number] = kept

    @command
    def consensual_expire(self, id: int) -> None:  # noqa: A002
        """Forget a kept result. Its timer calls this."""
        kept = self.consensual_ledger.kept
        if id in kept and kept[id].until <= context().time:
            self.consensual_size -= kept.pop(id).size

    def __read_notes(self, number: int) -> Notes:
        return self.consensual_ledger.notes.get(number) or Notes()

    def __open_notes(self, number: int) -> Notes:
        notes = self.consensual_ledger.notes
        if number not in notes:
            notes[number] = Notes()
            self.__charge(self.jobs[number], NOTES_SIZE)
        return notes[number]

    def __charge(self, job: Job[T], size: int) -> None:
        job.size += size
        self.consensual_size += size

    def __free_key(self, number: int) -> None:
        if (key := self.__read_notes(number).key) is not None:
            self.consensual_ledger.keys.pop(key, None)

    # Operators.

    @command
    def retry_failed(self, id: int) -> bool:  # noqa: A002
        """Put a failed job back, even if the queue is full; return whether that was done.

        It stays failed while another job has its key.
        """
        notes = self.__read_notes(id)
        if id not in self.failed or self.__find_key(notes.key) is not None:
            return False
        job = self.failed.pop(id)
        job.attempts = notes.losses = notes.refusals = 0
        notes.retry = None
        if notes.key is not None:
            self.consensual_ledger.keys[notes.key] = id
        self._offer(id, job, 0)
        return True

    @command
    def drop_failed(self, id: int) -> bool:  # noqa: A002
        """Remove a failed job for good; return whether there was one."""
        if (job := self.failed.pop(id, None)) is not None:
            self.consensual_size -= job.size
            self.consensual_ledger.notes.pop(id, None)
        return job is not None

    @at_caller
    async def retry_all_failed(self) -> int:
        """Like `retry_failed` for each failed job, in steps of 1,000; return their number."""
        return await _sweep(self, retries=True)

    @at_caller
    async def drop_all_failed(self) -> int:
        """Like `drop_failed` for each failed job, in steps of 1,000; return their number."""
        return await _sweep(self, retries=False)

    @command
    def consensual_sweep(self, after: int, retries: bool) -> tuple[int, int | None]:
        """Retry or drop a page of failed jobs. Return their number, and the id to go on after."""
        numbers = self.__find_page(after, PAGE)
        count = sum(map(direct(self.retry_failed if retries else self.drop_failed), numbers))
        return count, numbers[-1] if len(numbers) == PAGE else None

    def __find_page(self, after: int, limit: int) -> list[int]:
        return nsmallest(limit, (number for number in self.failed if number > after))

    @query
    def list_failed(self, limit: int = 100) -> dict[int, T]:
        """Return the items of the first failed jobs, by id."""
        return {number: job.item for number, job in islice(self.failed.items(), limit)}

    @query
    def failures(self, after: int = 0, limit: int = 100) -> list[FailedJob[T]]:
        """Return failed jobs with their errors, by id. For the next page, pass the last id."""
        return [*map(self.__describe_failed, self.__find_page(after, limit))]

    def __describe_failed(self, number: int) -> FailedJob[T]:
        job, notes = self.failed[number], self.__read_notes(number)
        return FailedJob(job.item, number, job.attempts, notes.error, notes.failed_at)

    @command(raises=ValueError)
    def configure(
        self,
        *,
        max_size: int | Literal['unchanged'] | None = 'unchanged',
        max_attempts: int | Literal['unchanged'] | None = 'unchanged',
        retry_delay: float | Literal['unchanged'] = 'unchanged',
    ) -> None:
        """Change settings, also for the jobs that are in the queue. Raises `ValueError`."""
        size = self.max_size if max_size == 'unchanged' else max_size
        attempts = self.max_attempts if max_attempts == 'unchanged' else max_attempts
        _check_limits(size, attempts)
        if retry_delay != 'unchanged':
            check_seconds('retry_delay', retry_delay)
            self.retry_delay = retry_delay
        self.max_size, self.max_attempts = size, attempts

    @query
    def sizes(self) -> QueueSizes:
        """Return the numbers of jobs."""
        return self.__count()

    def __count(self) -> QueueSizes:
        ready, delayed = len(self.ready) - self.consensual_ledger.cancelled, len(self.delayed)
        return QueueSizes(ready, delayed, len(self.jobs) - ready - delayed, len(self.failed))

    @metrics
    def __measure(self, now: float) -> Iterator[Metric | Table]:
        ledger, sizes = self.consensual_ledger, self.__count()
        for state, count in vars(sizes).items():
            labels = {'state': state}
            yield Metric('queue_jobs', count, 'Jobs in the queue.', labels=labels, plot='Backlog')
        yield Metric('queue_finished_total', ledger.finished, 'Finished jobs.', plot='Rate')
        text = 'Failed attempts that are followed by another.'
        yield Metric('queue_retried_total', ledger.retried, text, plot='Rate')
        text = 'For how long the oldest ready job has been ready.'
        yield Metric('queue_oldest_ready_seconds', ledger.find_age(sizes.ready, now), text)
        rows = (
            (it.id, it.attempts, '' if it.time is None else f'{now - it.time:.0f} s ago', it.error)
            for it in map(self.__describe_failed, reversed(self.failed))
        )
        yield Table('Failed jobs', ('id', 'attempts', 'failed', 'error'), rows)


async def _sweep(queue: Queue[T], *, retries: bool) -> int:
    total, after = await queue.consensual_sweep(0, retries)
    while after is not None:
        count, after = await queue.consensual_sweep(after, retries)
        total += count
    return total


_plain: WeakKeyDictionary[object, tuple[bool, float]] = WeakKeyDictionary()
"""For each proxy: the result of `consensual_is_plain`, and when to ask again."""


async def _is_plain(queue: Queue[T]) -> bool:
    """Return whether `finish` is known to give back all that `claim` has taken.

    The nodes are asked, because a client may name `Queue` where they have a subclass.
    """
    now = asyncio.get_running_loop().time()
    is_plain, until = _plain.get(queue, (False, -inf))
    if now >= until:
        _plain[queue] = is_plain, now + 10  # other blocks need not ask as well
        is_plain = False
        with suppress(ConsensualError):
            is_plain = await with_timeout(queue.consensual_is_plain, 0.5)()
        _plain[queue] = is_plain, now + 10
    return is_plain

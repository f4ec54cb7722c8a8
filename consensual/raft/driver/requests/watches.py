"""Watches: calls that wait until a function of this node's state has another result.

The functions are run again after entries were applied or a snapshot was restored, between two
commands. Nothing is written meanwhile. Calls for the same function share one run of it.

A follower usually learns of a commit from the next heartbeat. While it has watches, it asks the
leader to send commits at once; see `WatchChanged`.

A follower whose messages are lost still gets heartbeats, but no entries, as in an idle cluster.
So while it has watches and applies nothing, it checks that the leader hears it.
"""

from asyncio import Future
from collections import deque
from collections.abc import Callable, Hashable
from typing import Any

from consensual._host.scheduling import Timer
from consensual.raft.calls.waiting import digest
from consensual.raft.core.events import WatchChanged
from consensual.raft.core.messages import ReadIndex, ReadIndexReply, Reply, Request
from consensual.raft.driver.apply.component import Component
from consensual.raft.driver.runtime import RaftRuntime
from consensual.raft.errors import ConsensualError, NoLeader, NotMember, TooManyWaiting

LIMIT = 10_000
"""Maximum number of calls that wait on one node."""

MAX_LOOP_TIME = 0.005
"""Seconds for which the functions may block the event loop at a time."""

LINGER = 5.0
"""Seconds for which a node without watches still gets commits at once: the next may follow soon."""

QUIET_TIMEOUTS = 4
"""Election timeouts between two checks that the leader hears a follower that applies nothing."""

Read = Callable[[], str]
"""Returns a result as text. It must not change the state."""


class _Watch:
    """A function, and the calls that wait for it.

    calls: for the future of each call, the `digest` of the result that it knows, its timeout,
        and when it began.
    """

    def __init__(self, read: Read) -> None:
        self.read = read
        self.calls: dict[Future[str], tuple[str, float, float]] = {}


class Watches(Component):
    """The watches of one run of a node (from a start to the next stop)."""

    def __init__(self, runtime: RaftRuntime) -> None:
        self._runtime, self._applier = runtime, runtime.applier
        self._watches: dict[Hashable, _Watch] = {}
        self._count = 0
        self._due: deque[_Watch] = deque()  # those that have not run in the present round
        self._new: dict[_Watch, None] = {}  # those with a new call; they run first
        self._read_at = -1  # `Applier.applied_count` when the present round began
        self._is_scheduled = self._is_watched = False
        self._leaderless_since: float | None = None
        self._checked_at = -1  # `Applier.applied_count` at the last `_check_contact`
        self._awaits_reply = False  # to the request of the last `_check_contact`
        self._is_unheard = False  # the request before that has got no reply, either
        self._contact_timer = Timer(runtime.loop, self._check_contact)
        self._leader_timer = Timer(runtime.loop, self._fail_without_leader)
        self._idle_timer = Timer(runtime.loop, self._end_watching)

    def __len__(self) -> int:
        return self._count

    async def wait(self, key: Hashable, read: Read, seen: str, timeout: float) -> str:
        """Return the first result of `read` that the caller does not know, perhaps the present one.

        seen: the `digest` of the result that the caller knows, or ''.
        key: equal for calls whose functions do the same.
        timeout: seconds for which this node may reach no leader, before `NoLeader` is raised.

        Raises the exception of `read`, `TooManyWaiting`, `NotMember`, and what stops the node.
        """
        self._runtime.raise_if_stopped()
        if self._is_removed:
            raise self._removal_error()
        if self._count >= LIMIT:
            raise TooManyWaiting(
                f'{LIMIT} calls watch or wait on {self._runtime.address.id}, which is the limit: '
                'share one watch between tasks, or use more nodes'
            )
        watch = self._watches.get(key) or self._watches.setdefault(key, _Watch(read))
        future: Future[str] = self._runtime.loop.create_future()
        watch.calls[future] = seen, timeout, (now := self._runtime.loop.time())
        self._count += 1
        self._new[watch] = None
        self._set_watched(is_watched=True)
        self._schedule()
        if self._contact_timer.time is None:
            self._plan_contact_check()
        if self._leaderless_since is not None:
            self._expect_leader(now + timeout)
        try:
            return await future
        finally:
            self._count -= 1
            del watch.calls[future]
            if not watch.calls:
                del self._watches[key]
                self._new.pop(watch, None)
            if not self._count and self._is_watched:
                self._idle_timer.set(self._runtime.loop.time() + LINGER)

    def _set_watched(self, *, is_watched: bool) -> None:
        if is_watched != self._is_watched:
            self._is_watched = is_watched
            self._runtime.add_event(WatchChanged(is_watched))

    def _end_watching(self) -> None:
        self._set_watched(is_watched=self._count > 0)

    # Running the functions.

    def index_advanced(self) -> None:
        """Run the functions again if the state may have changed."""
        if self._count and self._read_at != self._applier.applied_count:
            self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._runtime.loop.call_soon(self._start_reading)

    def _start_reading(self) -> None:
        reading = self._applier.call_between_commands(self._read_some)
        # `handle_stop` fails the calls. Read the error, or asyncio would log it.
        reading.add_done_callback(lambda done: done.cancelled() or done.exception())

    def _read_some(self) -> None:
        """Run functions until the time is up. A round ends before the next, so none is starved."""
        clock = self._runtime.loop.time  # so that a simulation does not depend on real time
        end = clock() + MAX_LOOP_TIME
        if not self._due and self._read_at != self._applier.applied_count:
            self._read_at = self._applier.applied_count
            self._due.extend(self._watches.values())
            self._new.clear()
        self._due.extendleft(self._new)
        self._new.clear()
        while self._due:
            _read(self._due.popleft())
            if clock() > end:
                break
        self._is_scheduled = False
        if self._due:
            self._schedule()
        self.index_advanced()

    # Errors.

    def before_step(self) -> None:
        """Notice whether the node has lost its leader, or has left its cluster."""
        if self._runtime.state.leader is not None and not self._is_unheard:
            self._leaderless_since = None
        elif self._is_removed and self._count:
            self._fail_all(self._removal_error())
        elif self._leaderless_since is None:
            self._leaderless_since = self._runtime.loop.time()
            self._fail_without_leader()

    @property
    def _is_removed(self) -> bool:
        state = self._runtime.state
        return not state.is_attached and not state.awaits_readmission

    def _removal_error(self) -> NotMember:
        return NotMember(
            f'{self._runtime.address.id} is not a member of a cluster, so its state does not '
            'change any more: watch or wait on a member'
        )

    def _plan_contact_check(self) -> None:
        seconds = QUIET_TIMEOUTS * self._runtime.settings.election_timeout
        self._contact_timer.set(self._runtime.loop.time() + seconds)

    def _check_contact(self) -> None:
        """Send the leader a request if nothing was applied since the last check."""
        runtime, count = self._runtime, self._applier.applied_count
        is_quiet, self._checked_at = self._count > 0 and count == self._checked_at, count
        self._is_unheard = is_quiet and self._awaits_reply
        leader = runtime.find_leader()
        self._awaits_reply = False
        if is_quiet and leader is not None and leader != runtime.state.me:
            self._awaits_reply = True
            runtime.send_to_member(leader, ReadIndex, self._handle_reply)
        if self._count:
            self._plan_contact_check()
        self.before_step()

    def _handle_reply(self, _: Request, reply: Reply | None) -> None:
        if isinstance(reply, ReadIndexReply):
            self._awaits_reply = self._is_unheard = False
            self.before_step()

    def _expect_leader(self, deadline: float) -> None:
        if self._leader_timer.time is None or deadline < self._leader_timer.time:
            self._leader_timer.set(deadline)

    def _fail_without_leader(self) -> None:
        if self._leaderless_since is None:
            return
        now, name = self._runtime.loop.time(), self._runtime.address.id
        for watch in self._watches.values():
            for future, (_, timeout, began_at) in watch.calls.items():
                # A new call gets its whole timeout. Otherwise a caller that retries would poll.
                if (deadline := max(self._leaderless_since, began_at) + timeout) > now:
                    self._expect_leader(deadline)
                elif not future.done():
                    future.set_exception(
                        NoLeader(
                            f'{name} has reached no leader for {timeout:g} s, so its state may be '
                            'out of date: watch again later, or on another member'
                        )
                    )

    def was_reset(self) -> None:
        """Fail all calls, because the state is erased."""
        self._fail_all(NotMember(f'{self._runtime.address.id} was reset during the watch'))

    def handle_stop(self, error: ConsensualError) -> None:
        """Fail all calls, because the node stops."""
        self._leader_timer.set(None)
        self._idle_timer.set(None)
        self._contact_timer.set(None)
        self._is_watched = False
        self._fail_all(error)

    def _fail_all(self, error: ConsensualError) -> None:
        for watch in self._watches.values():
            _fail(watch, error)


def _read(watch: _Watch) -> None:
    if not watch.calls:
        return
    try:
        result = watch.read()
    except StopIteration as error:  # a future cannot contain it
        return _fail(watch, RuntimeError(f'the function raised {error!r}'))
    except BaseException as error:  # noqa: BLE001 - of the user's function; raised to the callers
        return _fail(watch, error)
    present = digest(result)
    for future, (seen, _, _) in watch.calls.items():
        if seen != present and not future.done():
            future.set_result(result)


def _fail(watch: _Watch, error: BaseException) -> None:
    future: Future[Any]
    for future in watch.calls:
        if not future.done():
            future.set_exception(error)

"""A stopping node waits for the commands that it has proposed, except during an outage.

The wait gives callers a result instead of `OutcomeUnknown`. During an outage, or on the last node
of a cluster that is shutting down, it would only delay `stop`.

One failed message proves no outage: a connection was reset, or the peer has restarted since. So
after a failure, the node pings the other voters. It considers a voter unreachable only if two
messages in a row have failed, and the second was such a ping. It cannot know how long an outage
will last, so even a brief one ends the wait.
"""

from asyncio import Event, Future
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import Any

from consensual._host.timeouts import timeout
from consensual.raft.core.configuration import Member
from consensual.raft.core.messages import GetReport, Reply, Request
from consensual.raft.core.quorum import has_quorum
from consensual.raft.driver.apply.component import Component
from consensual.raft.driver.runtime.runtime import RaftRuntime


class Drain(Component):
    """The wait of a stopping node for the outcomes of its proposed commands."""

    def __init__(self, runtime: RaftRuntime) -> None:
        self._runtime = runtime
        self._woken = Event()
        self._has_pinged = False
        self._unreachable: set[Member] = set()

    async def wait_for(self, outcomes: Collection[Future[Any]]) -> None:
        """Wait for these futures while they can complete, for at most one heartbeat interval."""
        runtime = self._runtime
        runtime.set_components((*runtime.components, self))  # so earlier turns pay nothing for it
        for outcome in outcomes:
            outcome.add_done_callback(lambda _: self._woken.set())
        with suppress(TimeoutError):
            async with timeout(runtime.settings.heartbeat):
                while self._can_make_progress() and not all(each.done() for each in outcomes):
                    if not self._has_pinged and self._suspects_outage():
                        self._ping_voters()
                    self._woken.clear()
                    await self._woken.wait()

    def before_step(self) -> None:
        """Wake `wait_for`, which runs after this turn and so sees its effects."""
        self._woken.set()

    def index_advanced(self) -> None:
        """Wake `wait_for`, because the last committed entry may have been applied."""
        self._woken.set()

    def _can_make_progress(self) -> bool:
        """Return whether this node may still apply further entries."""
        runtime = self._runtime
        state = runtime.state
        if not self._unreachable or runtime.applier.applied_index < state.commit_index:
            return True
        # A leader's own write can complete a majority with voters that have stopped since.
        if state.durability.durable_index < state.log.last_index:
            return True
        reachable = {*state.configuration.all_voters} - self._unreachable
        leader = runtime.find_leader()
        if leader != state.me and leader in reachable:
            return True  # the leader may reach voters that this node cannot
        return has_quorum(state.voter_groups, reachable)

    def _suspects_outage(self) -> bool:
        """Return whether a message has failed, or this node has found no successor.

        A voter that is stopping refuses its last messages, which do not count as failed.
        """
        state = self._runtime.state
        return bool(self._runtime.send_failures) or state.leader == state.id

    def _ping_voters(self) -> None:
        self._has_pinged = True
        state = self._runtime.state
        for voter in state.configuration.all_voters:
            if voter != state.me:
                self._ping(voter, has_failed_before=voter.id in self._runtime.send_failures)

    def _ping(self, voter: Member, *, has_failed_before: bool) -> None:
        def handle_reply(_: Request, reply: Reply | None) -> None:
            if reply is not None:
                return
            if has_failed_before:
                self._unreachable.add(voter)
                self._runtime.schedule()  # the core first handles the messages that have arrived
            else:
                self._ping(voter, has_failed_before=True)

        self._runtime.send_to_member(voter, partial(GetReport, ping=[]), handle_reply)

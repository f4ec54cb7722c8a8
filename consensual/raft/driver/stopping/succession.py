"""A stopping leader transfers leadership, but waits only while a successor can win (thesis §3.10).

In a rolling restart, the transfer saves the cluster an election timeout. When the whole cluster is
stopping, as at the end of a test, nobody can take over, and waiting would only delay `stop`. The
leader cannot know which of the two is happening, so it gives up on any of this evidence:

- The core refuses the transfer, because the latest message to each other voter has failed.
- The node has stepped down, and too many voters are unreachable for anyone to win the election.
- The node has stepped down, and no candidate requests its vote. Its receiver has probably stopped,
  so it could neither help the successor nor learn the result.

Giving up too early is safe: the other nodes then hold an ordinary election.
"""

from asyncio import Event, sleep
from functools import partial

from consensual._host.scheduling import Timer
from consensual.raft.core.messages import Refused, Reply, Request, TransferLeadership
from consensual.raft.core.progress import Flow
from consensual.raft.core.quorum import has_quorum
from consensual.raft.core.roles import Leader
from consensual.raft.core.transfer import best_successor
from consensual.raft.driver.apply.component import Component
from consensual.raft.driver.runtime.runtime import RaftRuntime
from consensual.raft.errors import ConsensualError, TransferFailed

RETRY_DELAY = 0.05
"""Heartbeat intervals between a failed attempt to transfer leadership and the next attempt."""


class Succession(Component):
    """The leadership transfer of a node that is stopping.

    timeout: the most seconds to wait for a successor.
    """

    def __init__(self, runtime: RaftRuntime, timeout: float) -> None:
        self._runtime = runtime
        self._began_at = runtime.loop.time()
        self._deadline = self._began_at + timeout
        self._woken = Event()
        self._refusal: Refused | None = None

    async def hand_over(self) -> None:
        """Return when another node leads. Raises `TransferFailed`, or the node's fatal error."""
        runtime = self._runtime
        state = runtime.state
        runtime.set_components((*runtime.components, self))  # so earlier turns pay nothing for it
        while state.leader == state.id:
            await self._wait_for_acknowledgements()
            await self._attempt_transfer()
            if state.leader == state.id:
                await sleep(RETRY_DELAY * runtime.settings.heartbeat)
            await self._wait_for_election()

    def before_step(self) -> None:
        """Wake `hand_over`, which runs after this turn and so sees its effects."""
        self._woken.set()

    def handle_stop(self, _error: ConsensualError, /) -> None:
        """Wake `hand_over`, because no further turn will."""
        self._woken.set()

    async def _wait_for_acknowledgements(self) -> None:
        """Wait briefly until a successor has all entries that are in the log now.

        The replies show which voters are still running. Otherwise the core might choose one that
        has just stopped, and wait an election timeout for it to store these entries.
        """
        runtime = self._runtime
        until = min(self._began_at + runtime.settings.heartbeat, self._deadline)
        last_index = runtime.state.log.last_index  # a busy leader keeps appending meanwhile
        while self._awaits_acknowledgement(last_index) and runtime.loop.time() < until:
            await self._wait_for_turn(until)

    def _awaits_acknowledgement(self, index: int) -> bool:
        """Return whether a reply is due that can show that the best successor is ready."""
        state = self._runtime.state
        successor = best_successor(state, state.role) if isinstance(state.role, Leader) else None
        # If the best voter has acknowledged nothing, this node has only just taken over. The whole
        # cluster is probably stopping, and each further transfer would delay that.
        if successor is None or successor.match_index == 0:
            return False
        if successor.flow is Flow.PROBE:
            # Reordered messages make the leader probe a healthy voter. Until that voter replies,
            # the core would refuse the transfer.
            return len(successor.in_flight) > 0
        return successor.flow is Flow.REPLICATE and successor.match_index < index

    async def _attempt_transfer(self) -> None:
        """Let the core choose a successor. Return when it has stepped down, or has aborted."""
        state = self._runtime.state
        request = partial(TransferLeadership, target='')
        self._runtime.send_to_member(state.me, request, self._handle_reply)
        await self._wait_for_turn(self._deadline)
        if self._refusal is not None and state.leader == state.id:
            raise TransferFailed(self._refusal.detail or self._refusal.reason)
        while isinstance(state.role, Leader) and state.role.transfer is not None:
            await self._wait_for_turn(self._deadline)

    def _handle_reply(self, _: Request, reply: Reply | None) -> None:
        self._refusal = reply if isinstance(reply, Refused) else None

    async def _wait_for_election(self) -> None:
        """Return when a leader is known, or this node has left the cluster."""
        runtime = self._runtime
        state = runtime.state
        now = runtime.loop.time()
        # The transfer has taken about one round trip so far, so a far link gets more time.
        vote_deadline = now + runtime.settings.heartbeat + (now - self._began_at)
        while state.leader is None and state.is_attached:
            if not self._can_elect():
                raise TransferFailed('too few voters are reachable to elect a successor')
            if state.voted_for is not None:
                await self._wait_for_turn(self._deadline)
            elif runtime.loop.time() < vote_deadline:
                await self._wait_for_turn(min(vote_deadline, self._deadline))
            else:
                raise TransferFailed('no successor has requested its vote')

    def _can_elect(self) -> bool:
        """Return whether a majority of the voters, including this node, may still be running."""
        state = self._runtime.state
        candidate, _ = state.voted_for or ('', '')
        running = {
            voter
            for voter in state.configuration.all_voters
            # The candidate is evidently running, even if the last message to it was lost.
            if voter.id == candidate or voter.id not in self._runtime.send_failures
        }
        return has_quorum(state.voter_groups, running)

    async def _wait_for_turn(self, until: float) -> None:
        """Wait until the core has run, or until that time. Raises if the timeout has passed."""
        loop = self._runtime.loop
        self._runtime.raise_if_stopped()
        if loop.time() >= self._deadline:
            timeout = self._deadline - self._began_at
            raise TransferFailed(f'no successor was elected within {timeout:.2g} s')
        self._woken.clear()
        timer = Timer(loop, self._woken.set)
        timer.set(until)
        try:
            await self._woken.wait()
        finally:
            timer.set(None)

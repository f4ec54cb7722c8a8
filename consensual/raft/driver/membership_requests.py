"""Requests for membership changes and leadership transfers, which the leader carries out.

A leader only replies that it has accepted a change. The change is complete when this node has
applied the configuration that results from it, so a call also survives a change of leader. Until
then the request is repeated every heartbeat. If the change has failed meanwhile, the leader refuses
it with the reason.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Optional

from consensual.raft import errors
from consensual.raft.core import founding
from consensual.raft.core.configuration import Address, Configuration, Member, NodeId
from consensual.raft.core.log import Reconfiguration
from consensual.raft.core.messages import (
    Accepted,
    ChangeMembership,
    Refused,
    Reply,
    Request,
    Route,
    TransferLeadership,
)
from consensual.raft.core.program import Program, find_missing
from consensual.raft.driver.leader_requests import LeaderCall, LeaderRequests
from consensual.raft.driver.runtime import RaftRuntime
from consensual.raft.errors import (
    AlreadyMember,
    AttachFailed,
    ConsensualError,
    MembershipChangeInProgress,
    NodeStopped,
    NoLeader,
    NotMember,
    OutcomeUnknown,
    TransferFailed,
    UnknownMember,
)

Applied = tuple[int, Reconfiguration]
"""The index and the content of the latest configuration entry that this node has applied."""


class MembershipCall(LeaderCall, ABC):
    """A membership change or leadership transfer that a caller waits for.

    is_in_flight: the current leader has not replied to the last request yet.
    accepted_index: the outcome is in the log at this index or later. None until a leader has
        accepted the request.
    unanswered: number of requests without a reply. Each of them may still take effect.
    is_leaving: this node asks only for its own removal.
    """

    name = ''
    is_leaving = False

    def __init__(self, runtime: RaftRuntime, timeout: float) -> None:
        super().__init__(runtime, timeout)
        self._state = runtime.state
        self.is_in_flight = False
        self.accepted_index: Optional[int] = None
        self.unanswered = 0

    @abstractmethod
    def make_request(self, route: Route) -> Request:
        """Return the request to the leader."""

    @abstractmethod
    def update(self, applied: Applied) -> None:
        """Complete or fail the call if its outcome can be seen."""

    @property
    def may_have_begun(self) -> bool:
        """Whether a leader has begun to carry out the request, or may have."""
        return self.accepted_index is not None or self.unanswered > 0

    def refuse(self, refusal: Refused) -> None:
        """Fail the call if the refusal is final. Otherwise the request can be repeated.

        The refusals in `_MAY_BE_DONE` are different. Example: one leader attaches the node, and the
        next leader refuses the repeated request with `AlreadyMember`. So these refusals are ignored
        if a leader has accepted the request. If no leader has accepted it, but one did not reply,
        they fail the call with `OutcomeUnknown`.
        """
        # A final refusal has the name of an error class as its reason. Others, such as 'busy', say
        # that the request can be repeated; see `messages.Reason`.
        error_type = getattr(errors, refusal.reason, None)
        if not (isinstance(error_type, type) and issubclass(error_type, ConsensualError)):
            return
        error = error_type(refusal.detail)
        if isinstance(error, _MAY_BE_DONE):
            if self.accepted_index is not None:
                return
            error = self.interruption_error(error)
        self.future.set_exception(error)

    def interruption_error(self, error: ConsensualError) -> ConsensualError:
        """Return the error for a caller that can no longer see the outcome. `error` is the reason.

        If the change may have begun, that is `OutcomeUnknown`, with the reason in its text.
        """
        if not self.may_have_begun:
            return error
        return OutcomeUnknown(
            f'{self.name} was requested and may or may not complete: {error}; check the status'
        )

    def timeout_error(self) -> ConsensualError:
        """Return the error for a request that was not seen completed before the timeout."""
        if self.may_have_begun:
            return OutcomeUnknown(
                f'{self.name} was requested, but not seen to complete within {self.timeout:g} s; '
                'it may have completed, or may still complete: check the status'
            )
        return NoLeader(
            f'{self.name} was not begun: no leader accepted it within {self.timeout:g} s'
        )


_MAY_BE_DONE = AlreadyMember, MembershipChangeInProgress, NotMember, UnknownMember
"""Refusals that can be a consequence of the same request, sent to an earlier leader."""


class PendingChange(MembershipCall):
    """A membership change. Either `attach` or `detach` is empty.

    request_id: the same in every repetition of the request, so that the change is begun only once.
    """

    name = 'the membership change'

    def __init__(
        self,
        runtime: RaftRuntime,
        attach: Sequence[Address],
        detach: Sequence[NodeId],
        timeout: float,
        request_id: str,
    ) -> None:
        super().__init__(runtime, timeout)
        self._attach, self._detach, self._request_id = [*attach], [*detach], request_id
        self.is_leaving = self._detach == [self._state.id]
        # The leader times out earlier than the caller, so that its error arrives.
        self._margin = min(4 * runtime.settings.election_timeout, timeout / 4)
        self._was_added = False

    def make_request(self, route: Route) -> Request:
        """See `MembershipCall`."""
        # Never 0, because that means no limit in the message.
        remaining = max(self.deadline - self._margin - self.future.get_loop().time(), 0.001)
        return ChangeMembership(route, self._request_id, self._attach, self._detach, remaining)

    def update(self, applied: Applied) -> None:
        """Complete or fail the change if the latest applied configuration shows its outcome.

        Configurations before `accepted_index` do not count. Example: c was attached at index 5,
        detached at 8, and is being attached again. A node that is only now applying entry 5 must
        not report success.
        """
        index, change = applied
        if self.future.done() or self.accepted_index is None or index < self.accepted_index:
            return
        configuration = change.configuration
        if configuration.is_joint:  # the change is still in progress (§6)
            return
        attached = {address.id for address in self._attach}
        members = {member.id for member in configuration.members}
        voters = {member.id for member in configuration.voters}
        if attached <= voters and members.isdisjoint(self._detach):
            # A leader that removes itself still has to hand over leadership before it detaches.
            if self._state.id not in self._detach or not self._state.is_attached:
                self.future.set_result(None)
        elif attached <= members:
            self._was_added = True  # as learners, which have not caught up yet
        elif self._was_added:
            missing = ', '.join(sorted(attached - members))
            text = change.failure or f'{missing} was detached before it had caught up'
            if others := attached & members:
                text += f'; still members: {", ".join(sorted(others))}'
            self.future.set_exception(AttachFailed(text))


class PendingUpgrade(MembershipCall):
    """A request to bring a program into use."""

    name = 'the upgrade'

    def __init__(
        self, runtime: RaftRuntime, program: Program, timeout: float, request_id: str
    ) -> None:
        super().__init__(runtime, timeout)
        self._program, self._request_id = program, request_id

    def make_request(self, route: Route) -> Request:
        """See `MembershipCall`."""
        return ChangeMembership(route, self._request_id, program=self._program)

    def update(self, applied: Applied) -> None:
        """Complete the upgrade if the latest applied configuration has the program."""
        is_in_use = not find_missing(applied[1].program, self._program)
        if is_in_use and not self.future.done():
            self.future.set_result(None)


class PendingTransfer(MembershipCall):
    """A leadership transfer. It is complete when this node knows the new leader.

    target: the new leader; '' to let the leader choose a voter.
    """

    name = 'the leadership transfer'

    def __init__(self, runtime: RaftRuntime, target: NodeId, timeout: float) -> None:
        super().__init__(runtime, timeout)
        self._target = target
        self._old_leader: Optional[NodeId] = None
        self._old_term = 0

    def make_request(self, route: Route) -> Request:
        """See `MembershipCall`."""
        return TransferLeadership(route, self._target)

    def update(self, _applied: Applied) -> None:
        """Complete the transfer if the new leader is known.

        This node may take the target for the leader from the beginning, because it has old
        information. So a transfer to a target also needs a leader that has accepted the request.
        """
        if self._old_leader is None:
            self._old_leader, self._old_term = self._state.leader, self._state.current_term
        if self._target:
            is_done = self.accepted_index is not None and self._state.leader == self._target
        else:
            is_done = self._state.leader not in (None, self._old_leader)
        if is_done and not self.future.done():
            self.future.set_result(None)

    def timeout_error(self) -> ConsensualError:
        """See `MembershipCall`."""
        # A new leader needs a later term. So if the term is still the same, there is none.
        if (
            self.accepted_index is not None
            and self._state.leader is not None
            and self._state.current_term == self._old_term
        ):
            return TransferFailed(
                f'{self._target or "the successor"} did not become leader within {self.timeout:g} s'
            )
        return super().timeout_error()


class MembershipRequests(LeaderRequests[MembershipCall]):
    """The membership changes and transfers that callers wait for during one run of a node."""

    def __init__(self, runtime: RaftRuntime) -> None:
        super().__init__(runtime)
        self._applied: Applied = (0, Reconfiguration(Configuration()))

    async def change(
        self, attach: Sequence[Address], detach: Sequence[NodeId], timeout: float
    ) -> None:
        """Attach or detach nodes; return when this node has applied the new configuration (§6).

        timeout: seconds.

        Raises the error with which the leader refused the change, `NoLeader`, `NotMember`, or
        `OutcomeUnknown` if the change may have begun but was not seen completed.
        """
        request_id = f'{self._runtime.random.getrandbits(64):016x}'
        await self._wait_for(PendingChange(self._runtime, attach, detach, timeout, request_id))

    async def bring_into_use(self, program: Program, timeout: float) -> None:
        """Bring a program into use that all members understand; return when that is applied.

        timeout: seconds.

        Raises `NotInUse` if a member does not understand it, `NoLeader`, `NotMember`, or
        `OutcomeUnknown`.
        """
        request_id = f'{self._runtime.random.getrandbits(64):016x}'
        await self._wait_for(PendingUpgrade(self._runtime, program, timeout, request_id))

    async def transfer(self, target: NodeId, timeout: float) -> None:
        """Transfer leadership; return when this node knows the new leader (thesis §3.10).

        target: the new leader; '' to let the leader choose a voter.
        timeout: seconds.

        Raises `TransferFailed`, `UnknownMember`, `NoLeader`, `NotMember` or `OutcomeUnknown`.
        """
        await self._wait_for(PendingTransfer(self._runtime, target, timeout))

    def configuration_applied(self, index: int, applied: Reconfiguration) -> None:
        """Complete or fail the changes whose outcome this configuration shows."""
        self._applied = index, applied
        for call in self._calls:
            call.update(self._applied)

    def before_step(self) -> None:
        """See `LeaderRequests`."""
        if not self._calls:
            return None
        for call in self._calls:
            call.update(self._applied)
        state = self._runtime.state
        if not state.is_attached and (
            any(call.is_in_flight for call in self._calls)
            or self._runtime.applier.applied_index < state.commit_index
        ):
            # A reply, or an entry that is not applied yet, may still show the outcome.
            return self._retry_later()
        if not (state.is_attached or state.awaits_readmission or founding.is_discovering(state)):
            # A voter may have informed this node of its removal. Then its log does not show that.
            for call in self._calls:
                if call.is_leaving and not call.future.done():
                    call.future.set_result(None)
        return super().before_step()

    def _requeue(self) -> None:
        for call in self._calls:
            call.is_in_flight = False

    def _send(self, leader: Member) -> None:
        for call in self._calls:
            if not call.is_in_flight and not call.future.done():
                self._send_call(leader, call)

    def _send_call(self, leader: Member, call: MembershipCall) -> None:
        attempt = self._attempt

        def handle_reply(_: Request, reply: Optional[Reply]) -> None:
            """Handle the reply, also that of a former leader, which may have begun the change."""
            is_current = self._attempt == attempt
            if is_current:
                call.is_in_flight = False
                self._retry_later()
            if call.future.done():
                return
            if isinstance(reply, Accepted):
                call.unanswered -= 1
                call.accepted_index = reply.index
                call.update(self._applied)
            elif isinstance(reply, Refused) and reply.reason != NodeStopped.__name__:
                call.unanswered -= 1
                if is_current:  # otherwise the next leader may have begun the change already
                    call.refuse(reply)

        # Until there is a reply, the leader may have begun the change. A refusal proves that it
        # has not, except `NodeStopped`: the leader may have begun it before it stopped.
        call.is_in_flight = True
        call.unanswered += 1
        self._runtime.send_to_member(leader, call.make_request, handle_reply)

    def _timeout_error(self, call: MembershipCall) -> ConsensualError:
        error = None if call.may_have_begun else self._not_open_error(f'{call.name} was not begun')
        return error or call.timeout_error()

    def _interruption_error(self, call: MembershipCall, error: ConsensualError) -> ConsensualError:
        return call.interruption_error(error)

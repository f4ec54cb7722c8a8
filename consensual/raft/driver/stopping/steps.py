"""What a node does before it shuts down, so that the others can continue at once."""

from consensual.raft.core.state import State
from consensual.raft.driver.run import Run
from consensual.raft.driver.stopping.drain import Drain
from consensual.raft.driver.stopping.succession import Succession
from consensual.raft.errors import ConsensualError


async def prepare_to_stop(run: Run) -> None:
    """Do step 1 of a shutdown (see `lifecycle`), while the node still works."""
    await run.expiry_requests.record_time()
    await _agree_and_hand_over(run)
    # Never do both: a replica that learns of its removal while it waits would join again.
    if _must_leave(run.runtime.state):
        await _leave(run)
    else:
        await _finish_commands(run)


async def _agree_and_hand_over(run: Run) -> None:
    """Close the sessions, agree on a snapshot and hand over, within two election timeouts.

    A leader reserves the second election timeout for the transfer.
    """
    runtime = run.runtime
    election_timeout = runtime.settings.election_timeout
    deadline = runtime.loop.time() + 2 * election_timeout
    reserved = election_timeout if _must_hand_over(runtime.state) else runtime.settings.heartbeat
    # Close the sessions before the snapshot, so that their results do not count towards it.
    sessions = run.command_requests.own_session, run.round_requests.own_session
    async with run.retained_results.closing(sessions):
        # Record failed commands first. A voter that has replayed an unrecorded failure would
        # object to the snapshot.
        await run.divergence.record_failures(deadline - reserved)
        await run.snapshot_proposals.before_stop(deadline - reserved)
        # This call needs no deadline, because it takes at most one heartbeat interval.
        await run.agreed_snapshots.leave()
    await run.divergence.record_failures(deadline)  # more commands may have failed since
    await _hand_over(run, deadline - runtime.loop.time())
    await run.snapshot_proposals.finish_storing(deadline)


async def _hand_over(run: Run, timeout: float) -> None:
    """If this node is the leader, transfer leadership (thesis §3.10).

    Without a transfer, the other nodes would elect a leader only after an election timeout. If
    the transfer fails, the node stops without it.
    """
    if _must_hand_over(run.runtime.state) and timeout > 0:
        try:
            await Succession(run.runtime, timeout).hand_over()
        except ConsensualError as error:
            run.runtime.logger.info(
                '%s could not transfer leadership before it stopped: %s',
                run.runtime.address.id,
                error,
            )


async def _leave(run: Run) -> None:
    """Tell the leader that this replica is leaving.

    This is best effort: the leader also removes a replica that stops responding.
    """
    settings = run.runtime.settings
    if run.runtime.state.leader is not None:
        try:
            await run.membership_requests.announce_departure(2 * settings.election_timeout)
        except ConsensualError as error:
            run.runtime.logger.info(
                '%s could not leave before it stopped: %s', run.runtime.address.id, error
            )


async def _finish_commands(run: Run) -> None:
    """Wait up to one heartbeat interval, so that callers learn their commands' outcomes."""
    proposed = run.command_requests.stop_proposing() + run.round_requests.stop_proposing()
    if proposed:
        await Drain(run.runtime).wait_for(proposed)


def _must_hand_over(state: State) -> bool:
    return state.leader == state.id and len(state.configuration.voters) > 1


def _must_leave(state: State) -> bool:
    is_replica = state.is_attached and state.configuration.is_replica(state.me)
    return is_replica and state.settings.leaves_at_stop

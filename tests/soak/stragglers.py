"""Stragglers: single messages that are overtaken by later ones of the same term.

`LateMessages` holds a message until a later term, in which the core usually ignores it. A straggler
still counts when it arrives, although what it reports is out of date.

This phase comes last. So it usually has a stable leader, and it does not change what a seed does up
to that point.
"""

from collections.abc import Callable
from functools import partial

from consensual.raft.sansio import Leader
from consensual.testing.invariants.raft_invariants import Invariant
from consensual.testing.invariants.records import Turn
from consensual.testing.simulation.network import Exchange, Link
from consensual.testing.simulation.simulation import Simulation

MAX_DELAY = 0.5
"""Seconds by which a straggler can be late. Its sender would not wait much longer for a reply."""

PROBABILITY = 0.05
"""The probability that a message is delayed."""

REJECTION_PROBABILITY = 0.5
"""The same for rejections of entries. They are rare, and their hints become outdated quickly."""

MEAN_PAUSE = 0.04
"""Average seconds between two bursts of commands."""


def run_stragglers(simulation: Simulation, seconds: float, submit: Callable[[int], None]) -> None:
    """Delay random messages for `seconds`, while the leader replicates commands.

    submit: submits that many commands to the leader.
    """
    random = simulation.world.random('stragglers')

    def intercept(_link: Link, _exchange: Exchange, deliver: partial[None]) -> bool:
        [content] = deliver.args
        is_rejection = isinstance(content, bytes) and b'"success":false' in content
        if random.random() >= (REJECTION_PROBABILITY if is_rejection else PROBABILITY):
            return False
        simulation.timeline.call_later(random.uniform(0, MAX_DELAY), deliver)
        return True

    simulation.world.note('single messages are delayed')
    simulation.network.intercept = intercept
    end = simulation.now + seconds
    while simulation.now < end:
        submit(random.randint(1, 4))
        simulation.run(random.expovariate(1 / MEAN_PAUSE))
    simulation.network.intercept = None
    simulation.run(MAX_DELAY)


def make_snapshot_invariant() -> Invariant:
    """Return an invariant for one simulation. It concerns only cost, so users' tests lack it."""
    # By leader and term: the `match_index` of each peer that was not being sent a snapshot after
    # the previous turn. The present value may include a reply that arrived after the decision.
    matched: dict[tuple[str, int], dict[str, int]] = {}

    def snapshot_is_needed(turn: Turn) -> str | None:
        """A leader starts to send a snapshot only if it lacks the peer's next entry (§7)."""
        state = turn.state
        if not isinstance(state.role, Leader):
            return None
        peers = state.role.peers
        key = state.incarnation, state.current_term
        previous = matched.get(key, {})
        matched[key] = {name: it.match_index for name, it in peers.items() if it.outgoing is None}
        for name, progress in peers.items():
            if progress.outgoing is not None and previous.get(name, -1) >= state.log.base_index:
                return (
                    f'sends a snapshot to {progress.member.id}, which has acknowledged index '
                    f'{previous[name]}, although the log starts at {state.log.first_index}'
                )
        return None

    return snapshot_is_needed

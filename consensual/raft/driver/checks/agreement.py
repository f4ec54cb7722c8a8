"""The log entries by which the voters agree on a snapshot; see `agreed_snapshots`.

`CAPTURE` and `DIGEST` are markers: entries that call no handler. Here, a and b are the voters:

    41  @consensual.capture            each member captures its state as of entry 40
    42  put                            an ordinary command, which the captures do not include
    43  @consensual.digest  40, a, X   a reports that its capture has the digest X
    44  @consensual.digest  40, b, X   b reports the same digest

After entry 44, all voters agree, so the members store their captures as snapshots.

The outcome depends only on the log, so all members reach the same outcome, even in a replay.
"""

from collections.abc import Iterable

from msgspec import Struct, json

from consensual.raft.commands.built_in import PREFIX
from consensual.raft.core.configuration import Incarnation, Member
from consensual.raft.core.log import Log, is_marker
from consensual.raft.driver.monitoring.problems import advise_verifying

CAPTURE = f'{PREFIX}capture'
DIGEST = f'{PREFIX}digest'


class Proposal(Struct, frozen=True, array_like=True):
    """The parameters of a `CAPTURE` marker, which asks all members to capture their state.

    seen: the index of the last entry that the proposer had applied.
    timeout: how many seconds the operator waits for the snapshot; None if it is automatic.
    """

    seen: int
    timeout: float | None = None


class Answer(Struct, frozen=True, array_like=True):
    """The parameters of `DIGEST`: a voter's digest after the entry `index`, or its objection.

    A voter can still object after it has given its digest, until all have given theirs.
    """

    index: int
    voter: Incarnation
    digest: str = ''
    objection: str = ''


class Agreement:
    """One attempt by the voters to agree on the state after entry `index`. Its outcome is final.

    voters: the voters in the configuration at that entry.
    digest: the state digest that all voters have reported; '' until they have agreed.
    failure: why the attempt has failed; '' if it is still open or has succeeded.
    has_differed: whether it failed because two voters reported different digests.
    """

    def __init__(self, index: int, voters: Iterable[Member]) -> None:
        self.index = index
        self.voters = frozenset(voters)
        self.digest = ''
        self.failure = ''
        self.has_differed = False
        self._digests: dict[Member, str] = {}

    @property
    def is_open(self) -> bool:
        """Whether the outcome is not known yet."""
        return not self.digest and not self.failure

    @property
    def awaited(self) -> list[str]:
        """The ids of the voters that have not given a digest."""
        return sorted(voter.id for voter in self.voters if voter not in self._digests)

    def add(self, answer: Answer) -> None:
        """Record a voter's answer, unless it is for another attempt or this attempt has ended."""
        voter = next((it for it in self.voters if it.incarnation == answer.voter), None)
        if voter is None or answer.index != self.index or not self.is_open:
            return
        if answer.objection:
            self.fail(f'{voter.id} {answer.objection}')
            return
        self._digests[voter] = answer.digest
        differing = [it.id for it, digest in self._digests.items() if digest != answer.digest]
        if differing:
            self.has_differed = True
            self.fail(
                f'the states of {differing[0]} and {voter.id} differ. Either a command was edited '
                'without a flag in `changes`, a command is not deterministic, or a method changes '
                'the state without `@command`, as reading d[key] from a defaultdict does. '
                + advise_verifying(voter.url).removesuffix('.')
            )
        elif not self.awaited:
            self.digest = answer.digest

    def fail(self, reason: str) -> None:
        """Mark the attempt as failed, unless its outcome is already known."""
        if self.is_open:
            self.failure = reason

    def is_replaced_by(self, proposal: Proposal) -> bool:
        """Return whether a later proposal supersedes this attempt.

        An operator's proposal always supersedes it. An automatic proposal does so only if its
        proposer had already seen this attempt, so nodes that shut down together share one attempt.
        """
        return proposal.timeout is not None or proposal.seen > self.index

    def foresee(self, log: Log, commit_index: int) -> 'Agreement':
        """Look ahead in the log: return this attempt as it will be at `commit_index`."""
        foreseen = Agreement(self.index, self.voters)
        for index in range(self.index + 2, commit_index + 1):  # `self.index + 1` is the proposal
            match read_marker(log.entry_at(index).payload):
                case Answer() as answer:
                    foreseen.add(answer)
                case Proposal() as proposal if self.is_replaced_by(proposal):
                    foreseen.fail('another attempt has started')
            if not foreseen.is_open:
                break
        return foreseen


def read_marker(payload: object) -> Proposal | Answer | None:
    """Decode a `CAPTURE` or `DIGEST` marker. Return None for any other payload."""
    if not is_marker(payload):
        return None
    if payload.action == CAPTURE:
        return json.decode(payload.parameters, type=Proposal)
    if payload.action == DIGEST:
        return json.decode(payload.parameters, type=Answer)
    return None

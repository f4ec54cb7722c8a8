"""What a node does while a consistency check doubts its state.

A check calls `Applier.suspect` with a `Doubt`, and `Applier.trust` once it has found the state
right. Until all doubts have ended, the node votes and applies entries, but serves no read or
result, and stores no snapshot or backup. What happens to a call depends on the doubt:

    the check is still running    the call waits, and fails at its timeout
    the doubt is *lasting*        the call is refused at once, and clients go to another node

`checks` lists the causes.
"""

from msgspec import Struct

from consensual.raft.errors import ClusterError, NotMember, Overloaded


class Doubt(Struct, frozen=True):
    """Why a node's state may be wrong.

    finding: a clause that starts in lower case, for `NodeStatus.obstacles` and for errors.
    advice: sentences for an operator; '' as long as the check may end the doubt by itself.
    problem: the `Problem.kind` of a lasting doubt; '' if its check reports the problem itself.
    is_about_cluster: whether the node's cluster is the wrong one. The node then refuses even the
        commands whose callers need no result.
    """

    finding: str
    advice: str = ''
    problem: str = 'state'
    is_about_cluster: bool = False

    @property
    def is_lasting(self) -> bool:
        """Whether the doubt will probably last until an operator acts."""
        return bool(self.advice)

    def describe(self, node_id: str) -> str:
        """Return the text of the problem of a lasting doubt, without the advice."""
        return f'{node_id} serves no reads or results: {self.finding}.'

    def __str__(self) -> str:
        return f'{self.finding}. {self.advice}' if self.advice else self.finding


class Doubts(dict[str, Doubt]):
    """A node's doubts, by the name of their check. As a dict, it is cheap to test for each call."""

    @property
    def worst(self) -> Doubt | None:
        """The first lasting doubt, or else the first one; None if there is none."""
        return max(self.values(), key=lambda doubt: doubt.is_lasting, default=None)

    @property
    def is_lasting(self) -> bool:
        """Whether any doubt is lasting."""
        return any(doubt.is_lasting for doubt in self.values())

    def find_refusal(self) -> ClusterError | None:
        """Return the error for a read or a command if a doubt is lasting; otherwise None."""
        if (refusal := self.find_wrong_cluster()) is not None:
            return refusal
        doubt = self.worst
        if doubt is None or not doubt.is_lasting:
            return None
        return Overloaded(f'this node serves no results, so use another member: {doubt}')

    def find_wrong_cluster(self) -> NotMember | None:
        """Return the error for any call if a doubt is about the cluster; otherwise None."""
        return next((NotMember(str(it)) for it in self.values() if it.is_about_cluster), None)

    def raise_if_lasting(self) -> None:
        """Raise the refusal if a doubt is lasting, because a call would wait in vain."""
        if (refusal := self.find_refusal()) is not None:
            raise refusal

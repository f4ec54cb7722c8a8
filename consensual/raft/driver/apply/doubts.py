"""What a node does while a consistency check doubts its state.

A check calls `Applier.suspect` with a `Doubt`, and `Applier.trust` once it has found the state
right. Until all doubts have ended, the node votes and applies entries, but serves no read or
result, and stores no snapshot or backup. What happens to a call depends on the doubt:

    the check is still running    the call waits, and fails at its timeout
    the doubt is *lasting*        the call is refused at once, and clients go to another node

`checks` lists the causes.
"""

from msgspec import Struct

from consensual.raft.errors import Overloaded


class Doubt(Struct, frozen=True):
    """Why a node's state may be wrong.

    finding: a clause that starts in lower case, for `NodeStatus.obstacles` and for errors.
    advice: sentences for an operator; '' as long as the check may end the doubt by itself.
    """

    finding: str
    advice: str = ''

    @property
    def is_lasting(self) -> bool:
        """Whether the doubt will probably last until an operator acts."""
        return bool(self.advice)

    def __str__(self) -> str:
        return f'{self.finding}. {self.advice}' if self.advice else self.finding


class Doubts(dict[str, Doubt]):
    """A node's doubts, by the name of their check. As a dict, it is cheap to test for each call."""

    @property
    def worst(self) -> Doubt | None:
        """The first lasting doubt, or else the first one; None if there is none."""
        return max(self.values(), key=lambda doubt: doubt.is_lasting, default=None)

    def find_refusal(self) -> Overloaded | None:
        """Return the error for a read or a command if a doubt is lasting; otherwise None."""
        doubt = self.worst
        if doubt is None or not doubt.is_lasting:
            return None
        return Overloaded(f'this node serves no results, so use another member: {doubt}')

    def raise_if_lasting(self) -> None:
        """Raise `Overloaded` if a doubt is lasting, because a call would wait in vain."""
        if (refusal := self.find_refusal()) is not None:
            raise refusal

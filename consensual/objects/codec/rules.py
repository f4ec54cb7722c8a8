"""`Rules`: how values are written and read, and `RULES`: what each protocol version does.

A text keeps the meaning of the protocol version that was active at its log index. So a row of the
table never changes after its release.
"""

from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import cached_property

from consensual.raft import RELEASE
from consensual.raft.handlers import current_handler


class HookChanges(Enum):
    """What becomes of the changes that hooks make to stored fields; see `hooks`."""

    COUNT = auto()
    GO_TO_COPIES = auto()
    """`__post_init__` gets copies, and all fields are put back. The hooks of an attrs class count,
    but they do not run if the class contains one with `__post_init__`."""
    ARE_UNDONE = auto()
    """A field is put back if its JSON text has changed."""


@dataclass(frozen=True, eq=False, kw_only=True)
class Rules:
    """How to write or read a value. The defaults are those of the state, in this release.

    What depends on the protocol version:

    is_legacy: `legacy` writes the texts, and decides which results are accepted.
    has_marks: a text can say what JSON has no type for: a time zone, or a default that does not fit
        to its annotation. See `scalars.Moment` and `fields`.
    keeps_numbers: an int stays an int in the place of a float, and a bool in the place of both.
    hooks_share_context: hooks run in the `decimal` context of the cluster.
    has_schemas: nodes compare their schemas, and texts have all fields. Otherwise a text can lack
        defaults, and one with an unknown field is refused.
    checks_zone_keys: a time zone whose key does not lead to it is written as an offset.
    dots_mapped_addresses: an IPv4-mapped address is '::ffff:127.0.0.1' on all versions of Python.
    copies_plain_attributes: a declared exception also has the attributes that are not annotated.

    What depends on the use:

    is_state: the value is a part of the state.
    is_new: it comes from a caller and is in no log yet, so hooks can reject it.
    is_untyped: a caller wrote the JSON, so a model takes it as Pydantic would.
    is_exact: the value must have the types of its copy. Otherwise a scalar must only be equal.
    is_result: an int in the place of a float is written as it is, and read as a float.
    drops_marks: a field that needs a mark is written without it, instead of being refused.
    """

    is_legacy: bool = False
    has_marks: bool = True
    keeps_numbers: bool = True
    hook_changes: HookChanges = HookChanges.ARE_UNDONE
    hooks_share_context: bool = True
    has_schemas: bool = True
    checks_zone_keys: bool = True
    dots_mapped_addresses: bool = True
    copies_plain_attributes: bool = True

    is_state: bool = True
    is_new: bool = False
    is_untyped: bool = False
    is_exact: bool = False
    is_result: bool = False
    drops_marks: bool = False

    @cached_property
    def refuses_unknown_fields(self) -> bool:
        """Whether a text is refused if it has a field that its class lacks."""
        return self.is_new or not self.has_schemas

    @cached_property
    def for_calls(self) -> 'Rules':
        """These rules for arguments and results."""
        return replace(self, is_state=False, keeps_numbers=False) if self.is_state else self

    @cached_property
    def for_results(self) -> 'Rules':
        """These rules for writing a result."""
        return replace(self.for_calls, is_result=True)

    @cached_property
    def for_plain_results(self) -> 'Rules':
        """Like `for_results`, for callers which read no marks, such as those of the REST API."""
        return replace(self.for_results, has_marks=False, drops_marks=True)

    @cached_property
    def for_trials(self) -> 'Rules':
        """These rules of a result for its trial copy, which has all marks."""
        return replace(self, is_result=False, has_marks=True, drops_marks=False)

    @cached_property
    def refusing_unknown_fields(self) -> 'Rules':
        """These rules for a reader that must not lose a field."""
        return replace(self, has_schemas=False)

    @cached_property
    def at_least_version_4(self) -> 'Rules':
        """These rules of a version, for a kind of text that the legacy versions did not have."""
        return RULES[4] if self.is_legacy else self

    @cached_property
    def new(self) -> 'Rules':
        """These rules for arguments that are in no log yet."""
        return replace(self.for_calls, is_new=True)

    @cached_property
    def untyped(self) -> 'Rules':
        """These rules for JSON that a caller wrote."""
        return replace(self, is_untyped=True)

    @cached_property
    def completing(self) -> 'Rules':
        """These rules for a text that is yet to get its defaults, and the effects of its hooks."""
        return replace(
            self,
            hook_changes=HookChanges.COUNT,
            has_schemas=False,
            keeps_numbers=self.is_state,
            is_untyped=not self.is_state,
        )

    @cached_property
    def exact(self) -> 'Rules':
        """These rules with `is_exact`."""
        return self if self.is_exact else replace(self, is_exact=True)

    @cached_property
    def strict(self) -> 'Rules':
        """Like `exact`, but an int does not fit to `float`."""
        return replace(self.exact, keeps_numbers=False) if self.keeps_numbers else self.exact


RULES = {5: Rules()}
"""By protocol version."""
RULES[4] = replace(
    RULES[5], checks_zone_keys=False, dots_mapped_addresses=False, copies_plain_attributes=False
)
RULES[3] = replace(RULES[4], is_legacy=True, has_marks=False)
RULES[2] = replace(
    RULES[3], keeps_numbers=False, hook_changes=HookChanges.GO_TO_COPIES, hooks_share_context=False
)
RULES[1] = replace(RULES[2], hook_changes=HookChanges.COUNT, has_schemas=False)


def rules_of(protocol: int) -> Rules:
    """Return the rules of a protocol version. One without a row has those of the one before."""
    return RULES.get(protocol) or RULES[max(each for each in RULES if each <= protocol)]


def rules_of_running_command() -> Rules:
    """Return the rules for values that the running command makes; `CURRENT` if none runs."""
    call = current_handler.get()
    if call is None or not call.is_active:
        return CURRENT
    protocol = call.protocol_version
    return LEGACY if protocol <= 3 else rules_of(protocol)


CURRENT = rules_of(RELEASE)

LEGACY = RULES[3]
"""The last rules of `legacy`. Results and the defaults in schemas had them in all its versions."""

INITIAL = replace(RULES[1], keeps_numbers=True)
"""For the initial state of this process, which does not know the active version yet."""

MARKED_INITIAL = replace(INITIAL, is_legacy=False, has_marks=True)
"""For an initial state that `INITIAL` cannot write. These rules read both."""

UNMARKED = replace(CURRENT.for_calls, has_marks=False)
"""For arguments that go to nodes which read no marks."""

PLAIN_RESULTS = replace(UNMARKED.for_results, drops_marks=True)
"""For results that go to callers which read no marks, such as those of the REST API."""

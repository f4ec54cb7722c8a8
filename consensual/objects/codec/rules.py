"""`Rules`: how a value is written or read. They combine a protocol `Version` and a `Purpose`.

Start with `CURRENT` or `rules_of(protocol)`, which are for the state, and name another purpose by a
property, as in `CURRENT.for_results`.

A text keeps the meaning of the protocol version that was active at its log index. So a version
never changes after its release.
"""

from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import cached_property

from consensual.raft import RELEASE
from consensual.raft.handlers import current_handler


class HookChanges(Enum):
    """What becomes of the changes that hooks make to stored fields; see `hooks`."""

    COUNT = auto()
    """The changes stay."""
    GO_TO_COPIES = auto()
    """`__post_init__` gets copies, and all fields are put back. The hooks of an attrs class count,
    but they do not run if the class contains one with `__post_init__`."""
    ARE_UNDONE = auto()
    """A field is put back if its JSON text has changed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Version:
    """What a protocol version does. The defaults are those of this release.

    checks_zone_keys: a time zone whose key does not lead to it is written as an offset.
    dots_mapped_addresses: an IPv4-mapped address is '::ffff:127.0.0.1' on all versions of Python.
    copies_plain_attributes: a declared exception also has the attributes that are not annotated.
    is_legacy: `legacy` writes the texts, and decides which results are accepted.
    has_marks: a text can say what JSON has no type for, such as a time zone; see `marks`.
    keeps_numbers: in the state, an int stays an int in the place of a float, and a bool in the
        place of both.
    hooks_share_context: hooks run in the `decimal` context of the cluster.
    has_schemas: nodes compare their schemas, and texts have all fields.
    """

    checks_zone_keys: bool = True
    dots_mapped_addresses: bool = True
    copies_plain_attributes: bool = True
    is_legacy: bool = False
    has_marks: bool = True
    keeps_numbers: bool = True
    hook_changes: HookChanges = HookChanges.ARE_UNDONE
    hooks_share_context: bool = True
    has_schemas: bool = True


VERSIONS = {5: Version()}
"""By their numbers. Each row says what the version lacks, compared with the next one."""
VERSIONS[4] = replace(
    VERSIONS[5], checks_zone_keys=False, dots_mapped_addresses=False, copies_plain_attributes=False
)
VERSIONS[3] = replace(VERSIONS[4], is_legacy=True, has_marks=False)
VERSIONS[2] = replace(
    VERSIONS[3],
    keeps_numbers=False,
    hook_changes=HookChanges.GO_TO_COPIES,
    hooks_share_context=False,
)
VERSIONS[1] = replace(VERSIONS[2], hook_changes=HookChanges.COUNT, has_schemas=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Purpose:
    """Why a value is written or read. The defaults are those of a snapshot.

    is_state: the value is a part of the state, and no argument or result.
    is_result: an int in the place of a float is written as it is, and read as a float.
    is_new: it comes from a caller and is in no log yet, so hooks can reject it.
    is_untyped: a caller wrote the JSON, so a model takes it as Pydantic would.
    is_completing: the text is yet to get its defaults, and the effects of its hooks.
    is_exact: the value must have the types of its copy. Otherwise a scalar must only be equal.
    is_strict: an int does not fit to `float`, even where `Version.keeps_numbers` allows it.
    is_unmarked: the receiver of the text reads no marks.
    needs_all_fields: the reader must not lose a field that its class lacks.
    is_migrating: a user has edited a stored text for another class; see `objects.migration`.
    """

    is_state: bool = True
    is_result: bool = False
    is_new: bool = False
    is_untyped: bool = False
    is_completing: bool = False
    is_exact: bool = False
    is_strict: bool = False
    is_unmarked: bool = False
    needs_all_fields: bool = False
    is_migrating: bool = False


class Rules:
    """A version, a purpose, and what follows from both.

    is_legacy, hooks_share_context: as in `Version`.
    has_marks, keeps_numbers, hook_changes: as in `Version`, but for this purpose.
    drops_marks: a field that needs a mark is written without it, instead of being refused.
    may_lack_defaults: a text need not have the fields that have defaults.
    refuses_unknown_fields: a text is refused if it has a field that its class lacks.
    """

    def __init__(self, version: Version, purpose: Purpose) -> None:
        self.version = version
        self.purpose = purpose
        self.is_legacy = version.is_legacy
        self.hooks_share_context = version.hooks_share_context
        self.has_marks = version.has_marks and not purpose.is_unmarked
        self.drops_marks = purpose.is_unmarked and purpose.is_result
        self.keeps_numbers = version.keeps_numbers and purpose.is_state and not purpose.is_strict
        self.hook_changes = HookChanges.COUNT if purpose.is_completing else version.hook_changes
        self.may_lack_defaults = purpose.is_completing or not version.has_schemas
        self.refuses_unknown_fields = (
            purpose.is_new or purpose.needs_all_fields or self.may_lack_defaults
        )

    def _with_purpose(self, **changes: bool) -> 'Rules':
        purpose = replace(self.purpose, **changes)
        return self if purpose == self.purpose else Rules(self.version, purpose)

    @cached_property
    def for_calls(self) -> 'Rules':
        """These rules for arguments and results."""
        return self._with_purpose(is_state=False)

    @cached_property
    def new(self) -> 'Rules':
        """These rules for arguments that are in no log yet."""
        return self._with_purpose(is_state=False, is_new=True)

    @cached_property
    def for_results(self) -> 'Rules':
        """These rules for writing a result."""
        return self._with_purpose(is_state=False, is_result=True)

    @cached_property
    def for_plain_results(self) -> 'Rules':
        """Like `for_results`, for callers which read no marks, such as those of the REST API."""
        return self.for_results.unmarked

    @cached_property
    def for_trials(self) -> 'Rules':
        """These rules of a result for its trial copy, which has all marks."""
        return self._with_purpose(is_result=False, is_unmarked=False)

    @cached_property
    def unmarked(self) -> 'Rules':
        """These rules for a receiver that reads no marks."""
        return self._with_purpose(is_unmarked=True)

    @cached_property
    def untyped(self) -> 'Rules':
        """These rules for JSON that a caller wrote."""
        return self._with_purpose(is_untyped=True)

    @cached_property
    def completing(self) -> 'Rules':
        """These rules for a text that is yet to get its defaults, and the effects of its hooks."""
        return self._with_purpose(is_completing=True, is_untyped=not self.purpose.is_state)

    @cached_property
    def refusing_unknown_fields(self) -> 'Rules':
        """These rules for a reader that must not lose a field."""
        return self._with_purpose(needs_all_fields=True)

    @cached_property
    def migrating(self) -> 'Rules':
        """These rules for a stored text that a user has edited for another class."""
        return self._with_purpose(needs_all_fields=True, is_migrating=True)

    @cached_property
    def exact(self) -> 'Rules':
        """These rules for a value that must have the types of its copy."""
        return self._with_purpose(is_exact=True)

    @cached_property
    def strict(self) -> 'Rules':
        """Like `exact`, but an int does not fit to `float`."""
        return (
            self._with_purpose(is_exact=True, is_strict=True) if self.keeps_numbers else self.exact
        )

    @cached_property
    def at_least_version_4(self) -> 'Rules':
        """These rules for a kind of text that the legacy versions did not have."""
        return Rules(VERSIONS[4], self.purpose) if self.is_legacy else self


RULES = {number: Rules(version, Purpose()) for number, version in VERSIONS.items()}
"""Those of the state, by protocol version."""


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

INITIAL = Rules(replace(VERSIONS[1], keeps_numbers=True), Purpose())
"""For the initial state of this process, which does not know the active version yet."""

MARKED_INITIAL = Rules(replace(INITIAL.version, is_legacy=False, has_marks=True), Purpose())
"""For an initial state that `INITIAL` cannot write. These rules read both."""

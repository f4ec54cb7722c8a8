"""Quick searches in JSON text for what only the forms can read, so that msgspec can read the rest.

A *mark* says what JSON has no type for. There are three kinds:

    "2026-03-28T09:00:00+01:00[Europe/Berlin]"    a time zone; see `scalars.Moment`
    {"price": "0", "$as": {"price": "default"}}   how to read a field; see `fields`
    {"$exact": true, "count": 1}                  the flag of a typed caller; see `arguments`

A search can also hit an ordinary string. The text then takes the general path.
"""

from consensual.raft.schema.types import MARKS

_FIELD_MARKS = MARKS.encode()


def may_have_zone(text: bytes) -> bool:
    """Return False if no date in the text has a zone or `fold`, whose bracket ends its string."""
    return b']"' in text


def may_have_field_marks(text: bytes) -> bool:
    """Return False if no record in the text has marks for its fields."""
    return _FIELD_MARKS in text


def may_have_nan(text: bytes) -> bool:
    """Return False if the text has no `Decimal('NaN')`, which only the forms refuse."""
    return b'NaN' in text

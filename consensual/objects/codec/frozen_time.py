"""Keeps freezegun's classes out of the tables and caches of the codec, which outlive a freeze.

During a freeze, `date` and `datetime` name subclasses in every module, also in one that is imported
meanwhile. Their values cannot be replicated, because msgspec does not know them.
"""

import datetime as dt
from typing import Annotated, Any, get_args, get_origin

from msgspec import inspect


def _find_real(cls: type) -> Any:
    return next(base for base in cls.__mro__ if base.__module__ == 'datetime')


class Real:
    """The classes of the standard library. freezegun replaces only attributes of modules."""

    date = _find_real(dt.date)
    datetime = _find_real(dt.datetime)


STAND_INS = {'freezegun.api.FakeDate': Real.date, 'freezegun.api.FakeDatetime': Real.datetime}
"""What an annotation means that was evaluated during a freeze; see `models.find_stand_in`."""


def type_info(annotation: Any) -> inspect.Type:
    """Like `inspect.type_info` for a scalar. During a freeze, that knows only the subclasses."""
    core, *metas = get_args(annotation) if get_origin(annotation) is Annotated else [annotation]
    if core is Real.date or core is Real.datetime:
        current = getattr(dt, core.__name__)
        annotation = Annotated[current, *metas] if metas else current
    return inspect.type_info(annotation)

"""Types that accept a value from a caller, but reject the JSON that is written for it."""

from dataclasses import dataclass
from enum import Enum
from typing import Any, Self

from msgspec import Struct

from consensual import Conversion, register_type


class Labelled(str, Enum):  # noqa: UP042 - as applications have it
    """msgspec writes the label of a member, but reads only its value."""

    def __new__(cls, value: str, label: str) -> Self:
        member = str.__new__(cls, label)
        member._value_ = value
        return member

    MAIL = 'm', 'Electronic mail'


def fill_in_minutes(period: Any) -> None:
    """A hook that rejects its own result."""
    if period.hours is not None and period.minutes is not None:
        raise ValueError('pass either hours or minutes')
    if period.hours is not None:
        period.minutes = 60 * period.hours


class Period(Struct):
    hours: int | None = None
    minutes: int | None = None

    __post_init__ = fill_in_minutes


@dataclass
class DataclassPeriod:
    """Unlike a `Struct`, it is restored even if its hook raises."""

    hours: int | None = None
    minutes: int | None = None

    __post_init__ = fill_in_minutes


class Rate:
    """Its conversion rounds a small rate to zero, which is invalid."""

    def __init__(self, value: float) -> None:
        if value <= 0:
            raise ValueError('a rate must be positive')
        self.value = value

    def __repr__(self) -> str:
        return f'Rate({self.value})'


register_type(Rate, Conversion(float, dump=lambda rate: round(rate.value, 2), load=Rate))

"""The programs of users in `upgrade_histories`: one class in several versions."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import field, make_dataclass
from enum import Enum
from functools import cache
from typing import Any

from consensual.objects import command, context

PROGRAMS: tuple[Mapping[str, int], ...] = (
    {},
    {'total': 1, 'price': 1},
    {'total': 1, 'price': 1, 'rent': 0},
    {'total': 1, 'price': 1, 'gift': 0, 'doubled': 0},
    {'total': 2, 'price': 1},
    {'total': 1, 'price': 2, 'rent': 0},
    {'total': 1, 'price': 1, 'rent': 0, 'gift': 0, 'doubled': 0},
)
"""What is new in each program. 2 and 3 are branches; 4 and 5 have other defaults than 1.

total: an attribute, with its default. Commands change it also before it is in use.
price: a field of the records in the state, with its default. Commands write another value.
rent: a command.
gift: a member of an enum, which is a parameter of the first command.
doubled: a change of meaning.
"""


def changes_of(number: int) -> Collection[str]:
    """Return the changes of meaning in a program."""
    return {'doubled'} & PROGRAMS[number].keys()


def make_shop(number: int) -> Any:
    """Return the object that a program replicates."""
    return _class_of(number)(orders=[])


@cache
def _class_of(number: int) -> Callable[..., Any]:
    new = PROGRAMS[number]
    kinds = {'SALE': 'sale'} | ({'GIFT': 'gift'} if 'gift' in new else {})
    kind_type: Any = Enum('Kind', kinds)  # type: ignore[misc]
    fields: list[Any] = [('number', int), ('kind', kind_type)]
    if 'price' in new:
        fields.append(('price', int, field(default=new['price'])))
    order_type: Any = make_dataclass('Order', fields)

    def add(shop: Any, number: int, kind: Any) -> int:
        shop.orders.append(order_type(number, kind, *([7] if 'price' in new else [])))
        if 'total' in new:
            shop.total += 7
        return len(shop.orders) * (2 if 'doubled' in context().changes else 1)

    def sell(self: Any, number: int, kind: Any) -> int:
        return add(self, number, kind)

    def rent(self: Any, number: int) -> int:
        return -add(self, number, kind_type.SALE)

    sell.__annotations__['kind'] = kind_type
    methods = {'sell': command(sell)} | ({'rent': command(rent)} if 'rent' in new else {})
    attributes: list[Any] = [('orders', list[order_type])]
    if 'total' in new:
        attributes.append(('total', int, field(default=new['total'])))
    return make_dataclass('Shop', attributes, namespace=methods)

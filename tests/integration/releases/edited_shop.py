"""A shop for `serve` processes. `ShopN` has the first N of three edits, none of them in `order`."""

from dataclasses import dataclass, field

from pydantic import BaseModel

from consensual import command, context, query


def make_version(edits):
    class Request(BaseModel, extra='allow'):
        item: str
        if edits >= 1:
            priority: int = 0

    class Order(Request):
        id: int

    class Customer(BaseModel, extra='allow'):
        if edits >= 3:
            tier: str | None = None

    note_type = str | None if edits >= 2 else str

    @dataclass
    class Shop:
        customers: dict[int, Customer] = field(default_factory=dict)
        expired: list[int] = field(default_factory=list)

        @command
        def order(self, number: int, request: Request, customer: Customer) -> None:
            context().call_later(2, self.expire, Order(id=number, **request.model_dump()))
            self.customers[number] = customer

        @command
        def expire(self, order: Order, note: note_type = None) -> None:  # noqa: ARG002
            self.expired.append(order.id)

        @query
        def read(self) -> tuple[dict[int, str], list[int]]:
            tiers = {key: each.model_extra['tier'] for key, each in self.customers.items()}
            return tiers, sorted(self.expired)

    return Shop, Request, Customer


Shop0, Request, Customer = make_version(0)
Shop1, Shop2, Shop3 = (make_version(edits)[0] for edits in (1, 2, 3))

"""The Pydantic items of the benchmarks `queue` and `cost`: orders with three lines."""

from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from pydantic import BaseModel


class Status(Enum):
    NEW = 'new'
    PAID = 'paid'


class Line(BaseModel):
    sku: str
    quantity: int
    price: Decimal


class Order(BaseModel):
    id: UUID
    customer: str
    created: datetime
    status: Status
    lines: list[Line]
    weight: float = 0.0
    note: str | None = None


class OpenOrder(Order):
    metadata: dict[str, Any]


ORDER = Order(
    id=UUID(int=7),
    customer='customer-1234',
    created=datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC),
    status=Status.NEW,
    lines=[Line(sku=f'sku-{n}', quantity=n, price=Decimal('9.90')) for n in (1, 2, 3)],
    weight=1.5,
)

# As from a web request: Pydantic gives a parsed date its own class of time zone.
OPEN_ORDER = OpenOrder.model_validate(
    ORDER.model_dump(mode='json') | {'metadata': {'source': 'web', 'attempt': 1}}
)

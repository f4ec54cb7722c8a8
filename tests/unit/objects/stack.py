"""A part that counts towards the quota."""

from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from consensual import Cluster, command
from consensual.objects import QuotaUsage, estimate_size, within_quota
from consensual.raft import Gauge

T = TypeVar('T')


@dataclass
class Stack(Generic[T]):
    items: list[T] = field(default_factory=list)
    sizes: list[int] = field(default_factory=list)
    used: QuotaUsage = 0

    @command(when=within_quota)
    def push(self, item: T) -> int:
        self.items.append(item)
        self.sizes.append(estimate_size(self, items=[item]))
        self.used += self.sizes[-1]
        return self.sizes[-1]

    @command
    def pop(self) -> T:
        self.used -= self.sizes.pop()
        return self.items.pop()


def limit_of(cluster: Cluster[Any]) -> float | None:
    gauges = {it.name: it.value for it in cluster.node.inspect() if isinstance(it, Gauge)}
    return gauges.get('quota_bytes')

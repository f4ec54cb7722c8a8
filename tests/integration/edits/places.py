"""The places where a value can be. Each function takes a version, and returns a part's class.

The command `store` takes one record for each origin. It returns or raises them, or
`items` returns them later.
"""

from copy import deepcopy
from dataclasses import field
from typing import Any

from msgspec import json, to_builtins

from consensual import (
    Lease,
    QuotaUsage,
    command,
    context,
    direct,
    estimate_size,
    on_lease_end,
    within_quota,
)
from consensual.collections import Dict, List, Queue, Set

DELAY = 12
"""Seconds. A timer is pending when the states are compared, and fires in a later stage."""


def attribute(version):
    class Part:
        nested: dict[int, list[version.Value | None]] = field(default_factory=dict)

        @command
        def store(self, items: version.Items) -> None:
            self.nested |= {item.id: [item, None] for item in version.build(items)}

        def items(self):
            return [item for item, _ in self.nested.values()]

    return Part


def collections(version):
    class Part:
        by_id: Dict[int, version.Value] = field(default_factory=Dict)
        rows: List[version.Value] = field(default_factory=List)

        @command
        def store(self, items: version.Items) -> None:
            for item in version.build(items):
                direct(self.by_id.setdefault)(item.id, item)
                direct(self.rows.append)(deepcopy(item))

        def items(self):
            return self.by_id.data.values()

    return Part


def set_and_key(version):
    class Part:
        members: Set[version.Value] = field(default_factory=Set)
        counts: dict[version.Value, int] = field(default_factory=dict)

        @command
        def store(self, items: version.Items) -> None:
            for item in version.build(items):
                direct(self.members.add)(item)
                self.counts[deepcopy(item)] = 1

        def items(self):
            return self.members.data

    return Part


def job(version):
    class Part:
        queue: Queue[version.Value] = field(default_factory=Queue)

        @command
        def store(self, items: version.Items) -> None:
            for item in version.build(items):
                direct(self.queue.put)(item, delay=DELAY, key=str(item.id), keep=3600)

        def items(self):
            return [each.item for each in self.queue.jobs.values()]

    return Part


def quota(version):
    class Part(version.Receiver):
        used: QuotaUsage = 0

        @command(when=within_quota)
        def store(self, items: version.Items) -> None:
            built = version.build(items)
            self.used += estimate_size(self, received=built)
            self.received += built

    return Part


def condition_and_part(version):
    class Part:
        inner: version.Receiver = field(default_factory=version.Receiver)

        @command(when=lambda self, items: all(it not in self.items() for it in items.values()))
        def store(self, items: version.Items) -> None:
            for item in version.build(items):
                direct(self.inner.receive)(item, **version.ARGUMENTS)

        def items(self):
            return self.inner.received

    return Part


def result(version):
    class Part:
        @command
        def store(self, items: version.Items) -> list[version.Value]:
            return version.build(items)

    return Part


def set_result(version):
    class Part:
        @command
        def store(self, items: version.Items) -> set[version.Value]:
            return {*version.build(items)}

    return Part


def exception(version):
    class Part:
        @command(raises=version.Error)
        def store(self, items: version.Items) -> None:
            raise version.Error(version.build(items))

    return Part


def timer(version):
    class Part(version.Receiver):
        @command
        def store(self, items: version.Items) -> None:
            for item in version.build(items):
                context().call_later(DELAY, self.receive, item, **version.ARGUMENTS)

    return Part


def set_timer(version):
    class Part(version.Receiver):
        @command
        def store(self, items: version.Items) -> None:
            others = {version.Inner(n=1), version.Inner(n=10)}  # a last field changes their order
            context().call_later(DELAY, self.fire, {*version.build(items)}, others)

        @command
        def fire(self, members: set[version.Value], others: set[version.Inner]) -> None:  # noqa: ARG002
            self.received += sorted(members, key=lambda item: item.id)

    return Part


def named_timer(version):
    class Part(version.Receiver):
        @command
        def store(self, items: version.Items) -> None:
            for item in items.values():
                fields = {'id': item.id, 'text': item.text}
                extra = getattr(item, 'model_extra', None)
                fields |= {'$extra': extra, '$extra_set': [*extra]} if extra else version.GIVEN
                arguments = to_builtins({'item': fields, **version.ARGUMENTS}, enc_hook=dict)
                context().call_later(DELAY, 'named_timer.receive', arguments, key=str(item.id))

    return Part


def lease_end(version):
    class Part(version.Receiver):
        waiting: list[version.Items] = field(default_factory=list)

        @command
        def store(self, items: version.Items) -> None:
            self.waiting.append(items)

        @on_lease_end
        def end(self, lease: Lease) -> None:  # noqa: ARG002
            while self.waiting:
                for item in version.build(self.waiting.pop()):
                    context().call_later(DELAY, self.receive, item, **version.ARGUMENTS)

    return Part


def dump(version):
    class Part(version.Receiver):
        dumps: list[Any] = field(default_factory=list)

        @command
        def store(self, items: version.Items) -> None:
            for item in version.build(items):
                text = json.encode(item, enc_hook=dict, order='deterministic')
                self.dumps.append(json.decode(text))
                self.received.append(item)

    return Part


WITH_PARAMETER = condition_and_part, timer, named_timer, lease_end
WITH_TIMERS = timer, set_timer, lease_end
WITH_SETS = set_and_key, set_result, set_timer
PLACES = attribute, collections, job, quota, result, exception, dump, *WITH_SETS, *WITH_PARAMETER

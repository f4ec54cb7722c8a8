"""`estimate_size` follows its documented rule. Replicated state depends on each byte."""

from dataclasses import dataclass, field
from random import Random
from typing import Any

from msgspec import json

from consensual import QuotaUsage, command, estimate_size
from tests.support.objects.shelf import in_virtual_time
from tests.support.objects.workers import one_node

PIECES = '"', '\\', '\\"', ',', ':', '{', '}', '[', ']', '{}', '[]', 's', ' ', '\n', '\0', 'é', '😀'


@dataclass
class Shelf:
    values: list[Any] = field(default_factory=list)
    size: QuotaUsage = 0

    @command
    def estimate(self, values: list[Any]) -> list[int]:
        return [estimate_size(self, values=[each]) for each in values]


def make_text(random):
    return ''.join(random.choices(PIECES, k=random.randrange(4)))


def make_value(random, depth):
    items = [make_value(random, depth - 1) for _ in range(random.randrange(4) if depth else 0)]
    scalar = random.choice([None, True, False, -7, 1e30])
    return random.choice(
        [scalar, make_text(random), items, {make_text(random): it for it in items}]
    )


def overhead_of(value):
    if isinstance(value, dict):
        return 72 + sum(map(overhead_of, value.values()))
    if isinstance(value, list):
        return 24 + sum(map(overhead_of, value))
    if isinstance(value, str):
        return 24 + len(value) * (2 if '😀' in value else 'é' in value)
    return 8


@in_virtual_time
async def test_strings_that_look_like_json_count_as_strings():
    random = Random(0)
    values = [make_value(random, 3) for _ in range(300)]
    async with one_node(Shelf()) as cluster:
        sizes = await cluster.state.estimate(values)
    assert sizes == [len(json.encode([each])) + overhead_of(each) for each in values]

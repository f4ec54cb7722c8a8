"""`ChangeHistory`: the changes of some keys are found among those of others."""

from random import Random

import pytest

from consensual.machines.kv.history import Change, ChangeHistory
from tests.support.marks import seeds


@pytest.mark.parametrize('seed', seeds(quick=2, total=5))
def test_changes_of_a_range_are_those_of_all_keys_in_that_range(seed: int) -> None:
    """After each revision, while changes are added and dropped, and after a snapshot."""
    random = Random(seed)
    history, records, changes = ChangeHistory(), dict[str, str](), list[Change]()
    names = [f'{number:03}' for number in range(random.choice([3, 300]))]
    for revision in range(1, 1500):
        for _ in range(random.choice([1, 1, 3])):
            key = random.choice(names)
            before = records.pop(key, None)
            if before is None or random.random() < 0.7:
                records[key] = f'{revision} {key}'
            history.add(revision, key, before)
            changes.append(Change(revision, key, before, records.get(key)))
        if random.random() < 0.02:
            oldest = random.randrange(history.compacted_revision, revision + 1)
            history.compact(oldest)
            history.free(random.choice([None, 5]))
            changes = [change for change in changes if change.revision >= oldest]
        if random.random() < 0.005:
            history = ChangeHistory.restore(history.snapshot())
        if random.random() < 0.05:
            low, high = random.choices(names, k=2)
            since = random.randrange(max(history.compacted_revision - 1, 0), revision + 1)
            assert history.changes_after(since, records, low, high) == [
                change for change in changes if change.revision > since and low <= change.key < high
            ]
            later = [change for change in changes if change.revision > since]
            assert history.changes_after(since, records) == later
            assert history.changes_after(since, records, limit=7) == [
                change for change in later if change.revision <= later[:7][-1].revision
            ]

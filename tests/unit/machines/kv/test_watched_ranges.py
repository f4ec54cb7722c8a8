"""`WatchedRanges`: the watchers of changed keys are found without asking all of them."""

from itertools import product
from random import Random

from consensual.machines.kv.watches import WatchedRanges

KEYS = [''.join(letters) for length in range(4) for letters in product('\0ab\xff', repeat=length)]


def test_watchers_of_changed_keys_are_found() -> None:
    """Also if some watchers have left, and whether there are more keys or more watchers."""
    random = Random(1)
    for _ in range(500):
        watched: WatchedRanges[int] = WatchedRanges()
        lows = random.choices(KEYS, k=random.randrange(12))
        ranges = [(low, random.choice([None, low + '\0', low + 'a', *'abc'])) for low in lows]
        for watcher, (low, high) in enumerate(ranges):
            watched.add(watcher, low, high)
        present = [watcher for watcher in range(len(ranges)) if random.random() < 0.7]
        for watcher in {*watched} - {*present}:
            watched.remove(watcher)
        assert [*watched] == present
        assert len(watched) == len(present)
        changed = sorted(random.sample(KEYS, random.randrange(4)))
        assert sorted(watched.find(changed)) == [
            watcher
            for watcher, (low, high) in enumerate(ranges)
            if watcher in present
            and any(low <= key and (high is None or key < high) for key in changed)
        ]

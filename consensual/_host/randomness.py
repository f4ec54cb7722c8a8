"""The source of a node's ids.

The package imports this module eagerly. A lazy import could happen during a user's test that mocks
`random.SystemRandom`, and all later nodes would then use that mock.
"""

from random import Random, SystemRandom


def new_random() -> Random:
    """Return a generator without a state, so that forks of this process draw different numbers."""
    return SystemRandom()

"""The source of ids: of nodes, backups, calls and files. Secrets come from `secrets` instead.

Users' tests mock `os.urandom` and the module `random`, on which `secrets` is built. No such mock
reaches `_random.Random`, the C base class of that module's generators.
"""

import _random


class IdGenerator(_random.Random):
    """Takes a new seed from the operating system for each id, so that forks draw different ids."""

    def getrandbits(self, count: int, /) -> int:
        """Return a number with `count` random bits."""
        self.seed()
        return super().getrandbits(count)


_generator = IdGenerator()


def token_hex(size: int) -> str:
    """Return `size` random bytes as hexadecimal digits."""
    return _generator.getrandbits(8 * size).to_bytes(size).hex()

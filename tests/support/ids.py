"""`readable`: returns the id of a parametrized test, which must be the same in each run."""

import re

ADDRESS = re.compile(r' at 0x[0-9a-fA-F]+')


def readable(value: object) -> str:
    """Return `repr(value)` without memory addresses, which differ from run to run."""
    return ADDRESS.sub('', repr(value))

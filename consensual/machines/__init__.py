"""State machines that are ready to use: pass one to `Node.from_url` as its `state_machine`.

Each has queries, and supports snapshots.
"""

from typing import TYPE_CHECKING

from consensual._compat import load_lazily

if TYPE_CHECKING:
    from consensual.machines.key_value import KeyValueStore
    from consensual.machines.lock import Lock
    from consensual.machines.store import parse_record
    from consensual.machines.watches import KeyChange, watch
else:
    __getattr__, __dir__ = load_lazily(
        __name__,
        {
            'KeyChange': 'consensual.machines.watches',
            'KeyValueStore': 'consensual.machines.key_value',
            'Lock': 'consensual.machines.lock',
            'parse_record': 'consensual.machines.store',
            'watch': 'consensual.machines.watches',
        },
    )

__all__ = ['KeyChange', 'KeyValueStore', 'Lock', 'parse_record', 'watch']

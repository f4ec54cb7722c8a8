"""Records which commands the version of each node has.

The nodes of a cluster are upgraded one after the other. A node stops at a command that its version
does not have, so such a command must not enter the log.
"""

from collections.abc import KeysView, Mapping
from typing import Any

from consensual.raft import Processor

LACKS = ' lacks'
"""The suffix of a node's id in an announcement of the active commands that the node lacks.

Under its plain id, a node announces the commands that it has, but only until a version is active.
Those lists are out of date from then on, so the two kinds need different keys. Nodes of protocol
version 2 never use this suffix, but they store an announcement under any key.
"""


class Programs:
    """A state machine that records which commands each node has announced.

    Command: announce {node, commands}. It replaces what that node has announced before.

    nodes_without: for each command that some node lacks, the ids of those nodes. A node that has
        not announced its commands is not among them.
    nodes_lacking: the same, from the announcements with `LACKS`.
    """

    def __init__(self) -> None:
        self.processors: Mapping[str, Processor] = {'announce': self._announce}
        self.nodes_without: dict[str, list[str]] = {}
        self.nodes_lacking: dict[str, list[str]] = {}
        self._commands: dict[str, list[str]] = {}  # by node id

    def __repr__(self) -> str:
        return f'Programs({self._commands})'

    @property
    def announced(self) -> KeysView[str]:
        """The ids of the nodes that have announced their commands."""
        return self._commands.keys()

    def has_announced(self, node_id: str, commands: list[str]) -> bool:
        """Return whether the latest announcement of the node has exactly these commands."""
        return self._commands.get(node_id, []) == commands

    def snapshot(self) -> Any:
        """Return a copy of the state as JSON types. Later commands do not change it."""
        return dict(self._commands)

    def restore(self, value: Any) -> None:
        """Replace the state by that of a snapshot."""
        self._commands = dict(value)
        self._compare()

    def reset(self) -> None:
        """Forget all nodes."""
        self.restore({})

    def _announce(self, parameters: Any) -> None:
        self._commands[parameters['node']] = parameters['commands']
        self._compare()

    def _compare(self) -> None:
        """Compute `nodes_without` and `nodes_lacking` from the announcements."""
        having = {}
        self.nodes_lacking = {}
        for node, names in self._commands.items():
            if not node.endswith(LACKS):
                having[node] = names
                continue
            for name in names:
                self.nodes_lacking.setdefault(name, []).append(node.removesuffix(LACKS))
        known = {name for names in having.values() for name in names}
        self.nodes_without = {
            name: nodes
            for name in known
            if (nodes := [node for node, names in having.items() if name not in names])
        }

"""`Programs`: which commands the program of each node has.

The nodes of a cluster are upgraded one after the other. A node stops at a command that its program
does not have, so such a command must not enter the log.
"""

from collections.abc import KeysView, Mapping
from typing import Any

from consensual.raft import Processor


class Programs:
    """A state machine that records which commands each node has announced.

    Action: announce {node, commands}. It replaces what that node has announced before.

    nodes_without: for each command that some node lacks, the ids of those nodes. A node that has
        not announced its commands is not among them.
    """

    def __init__(self) -> None:
        self.processors: Mapping[str, Processor] = {'announce': self._announce}
        self.nodes_without: dict[str, list[str]] = {}
        self._commands: dict[str, list[str]] = {}  # by node id

    def __repr__(self) -> str:
        return f'Programs({self._commands})'

    @property
    def announced(self) -> KeysView[str]:
        """The ids of the nodes that have announced their commands."""
        return self._commands.keys()

    def has_announced(self, node_id: str, commands: list[str]) -> bool:
        """Return whether the latest announcement of the node has exactly these commands."""
        return self._commands.get(node_id) == commands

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
        """Compute `nodes_without` from the announcements."""
        known = {name for names in self._commands.values() for name in names}
        self.nodes_without = {
            name: nodes
            for name in known
            if (nodes := [node for node, names in self._commands.items() if name not in names])
        }

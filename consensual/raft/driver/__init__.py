"""The driver runs the Raft core on an asyncio event loop. It contains no rule of Raft.

Start with `runtime`, which processes events and carries out the core's effects. `lifecycle` starts
and stops it; the time in between is a *run*. `requests` makes commands, reads and membership
changes wait for the leader. `apply` applies committed commands to the state machine. `background`
has what a node does by itself, and `checks` the ways in which nodes compare themselves.
docs/design.md §3 has a picture of all components.
"""

from consensual._compat import add_old_modules

add_old_modules(__name__)

"""The driver runs the Raft core on an asyncio event loop. It contains no rule of Raft.

Start with `runtime`, which processes events and carries out the core's effects, and `lifecycle`,
which starts and stops it. `leader_requests` is how commands, reads and membership changes wait for
the leader. `applier` applies committed commands to the state machine. docs/design.md §3 has a
picture of all parts.
"""

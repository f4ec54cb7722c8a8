"""Finds commands that do not do the same on every copy of an object.

Each node has its own copy of a replicated object, so commands must be deterministic.
`check.check_commands` compares child processes that apply the same commands. The code that runs in
these processes is in `process`.
"""

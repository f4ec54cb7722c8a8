"""Everything that touches the host process: forks, threads, signals, event loops and logging.

Apart from the command line and the testing kit, no other package may. docs/concepts/process.md
lists the effects for users.
"""

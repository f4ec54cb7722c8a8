"""Mutants: errors in one line of the library, on purpose, that the simulator or a test must find.

`python -m tests.integration.mutants` runs the simulator with each mutant and prints the results.
They quote the source, so only a rule of Raft or of the storage gets a new one.
"""

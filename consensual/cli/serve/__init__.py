"""`serve`: runs a node as a process. Only here does the library configure a process."""

from consensual.cli.serve.main import add_to

__all__ = ['add_to']

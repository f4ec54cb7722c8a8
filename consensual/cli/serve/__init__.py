"""`serve`: runs a node as a standalone process.

Unlike an embedded node, `serve` owns its process, so it configures logging, signal handlers,
resource limits and the memory allocator.
"""

from consensual.cli.serve.main import add_to

__all__ = ['add_to']

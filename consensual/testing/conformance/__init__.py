"""Conformance suites for storages and transports: subclass one, and pytest runs its tests.

They need pytest and pytest-asyncio.
"""

from consensual.testing.conformance.storage.suite import StorageConformance
from consensual.testing.conformance.transport.suite import TransportConformance

__all__ = ['StorageConformance', 'TransportConformance']

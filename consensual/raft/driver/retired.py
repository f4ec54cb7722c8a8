"""Protocols of 0.5 that a node no longer looks for. `consensual._compat` keeps their path."""

from collections.abc import Awaitable
from typing import Any, Protocol, runtime_checkable
from warnings import warn

from consensual.raft.core.versions import Program
from consensual.raft.interfaces import RestoresInSteps


@runtime_checkable
class SupportsViews(RestoresInSteps, Protocol):
    """A state machine with `view`. A node calls `snapshot` instead, which gives the same state."""

    def view(self) -> Any:
        """Return the state like `snapshot`, but later commands may change it."""


@runtime_checkable
class Upgradable(Protocol):
    """A state machine with `shape` and `use`. Both names belong to the application now."""

    shape: str

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        warn(
            f'nodes never call {cls.__name__}.use: pass changes= to the node, and read '
            'context.changes in your commands',
            FutureWarning,
            stacklevel=1,
        )

    def use(self, program: Program | None, *, is_restoring: bool = False) -> Awaitable[None] | None:
        """Behave as `program` from now on."""

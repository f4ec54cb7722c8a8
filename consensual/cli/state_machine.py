"""Creates the state machine of `serve` from the setting `state-machine`."""

import importlib
import inspect
from typing import Any

from consensual.cli.config import ConfigError


def load_state_machine(name: str) -> Any:
    """Return a new state machine from the factory `MODULE:FACTORY`. Raises `ConfigError`.

    A state machine has `processors`. If the factory returns an object without them, that object
    must have `@command` methods, as for `Cluster`, and is wrapped in an `ObjectMachine`.

    Does not catch exceptions of the factory itself.
    """
    module_name, _, factory_name = name.partition(':')
    if not module_name or not factory_name:
        raise ConfigError(f'state-machine must be MODULE:FACTORY, not {name!r}')
    try:
        found: Any = importlib.import_module(module_name)
    except ImportError as error:
        raise ConfigError(
            f'cannot import {module_name} for state-machine: {error}; is its folder in PYTHONPATH?'
        ) from error
    for part in factory_name.split('.'):  # the factory may be an attribute of a class
        found = getattr(found, part, None)
    if not callable(found):
        raise ConfigError(f'state-machine: {module_name} has no class or function {factory_name!r}')
    try:
        inspect.signature(found).bind()
    except TypeError as error:
        raise ConfigError(
            f'state-machine {name} must be callable without arguments: {error}'
        ) from None
    except ValueError:  # a builtin without a signature
        pass
    made = found()
    if hasattr(made, 'processors'):
        return made
    from consensual.objects.machine import ObjectMachine  # noqa: PLC0415 - rarely needed

    try:
        return ObjectMachine(made)
    except (TypeError, ValueError) as error:
        raise ConfigError(
            f'state-machine {name} cannot be replicated: {error}. If it is a state machine, '
            'it needs `processors`'
        ) from error

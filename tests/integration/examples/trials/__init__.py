"""The trials. Each subclass of `Trial` with `sources` in a module of this folder is tested."""

import importlib
import pkgutil

from tests.integration.examples.trial import Trial


def list_trials() -> list[type[Trial]]:
    """Return all trials, in a stable order."""
    modules = [
        importlib.import_module(f'{__name__}.{each.name}')
        for each in pkgutil.iter_modules(__path__)
    ]
    return [
        value
        for module in modules
        for value in vars(module).values()
        if isinstance(value, type) and issubclass(value, Trial)
        if value.__module__ == module.__name__ and hasattr(value, 'sources')
    ]

"""Warns if a node skips a method of the user's, or would call an empty one that loses data.

A fast path is an optional variant of a method, as `post` is of `send`. If a subclass inherits ours,
or a wrapper forwards it, it bypasses their override of that method. The node still takes the fast
path. Otherwise it could stall, or be unable to read its old files and the messages of its peers.

A lookup on the user's object can raise anything, so each check suppresses all errors.
"""

from contextlib import suppress
from functools import partial
from inspect import getattr_static, ismethod, unwrap
from types import FunctionType, MethodType

from consensual._host.logs import SafeLogger
from consensual.raft import interfaces

_ADVICE = {
    'post': 'Put your `send` in a wrapper without `post`; see "Wrap a sender" in the manual',
    'receive_directly': 'Set `receive_directly = None`; see "Sign or check messages" in the manual',
    'stage': (
        'If you encrypt, large snapshots are also stored in clear text: define an empty '
        '`async def stage(self, data)`. Otherwise see "Wrap a storage" in the manual'
    ),
}


def check_sender(sender: object, logger: SafeLogger) -> None:
    """Warn if the node will skip the user's `send`."""
    with suppress(Exception):
        if isinstance(sender, interfaces.DirectSender):
            _warn_if_skipped(sender, 'send', 'post', logger)


def check_endpoint(node: object, logger: SafeLogger) -> None:
    """Warn if the HTTP transport will skip the user's `receive`."""
    with suppress(Exception):
        if isinstance(node, interfaces.DirectEndpoint):
            _warn_if_skipped(node, 'receive', 'receive_directly', logger)


def check_storage(storage: interfaces.Storage, logger: SafeLogger, *, may_stream: bool) -> None:
    """Warn if a storage has empty methods, or may convert its data in a `write` that is skipped."""
    with suppress(Exception):
        is_streamed = may_stream and interfaces.streaming_of(storage) is not None
        load = 'load_streamed' if is_streamed else 'load'
        _warn_if_empty(storage, load, 'write', logger=logger)
        # A layer that converts data must also convert it back. One that counts writes need not.
        is_staging = isinstance(storage, interfaces.SnapshotStaging)
        if is_staging and _find_skipped(storage, load, 'stage'):
            _warn_if_skipped(storage, 'write', 'stage', logger)


def _warn_if_empty(target: object, *methods: str, logger: SafeLogger) -> None:
    """Warn of each of these methods that is inherited from an interface, where it has no body."""
    for name in methods:
        with suppress(Exception):
            # Try a static lookup first, because it runs no property of the user's.
            owner = target if getattr_static(target, name, None) else _find_owner(target, name)
            if _is_empty(getattr_static(owner, name)) and _is_empty(getattr(owner, name)):
                text = '%s inherits an empty `%s` from its interface. Define it to avoid data loss'
                logger.warning(text, type(owner).__name__, name)


def _is_empty(function: object) -> bool:
    return _module_of(function) == interfaces.__name__


def _module_of(function: object) -> str:
    """Return where a function was written. `functools.wraps` falsifies its `__module__`."""
    return str(getattr(function, '__globals__', {}).get('__name__'))


def _warn_if_skipped(target: object, method: str, fast_path: str, logger: SafeLogger) -> None:
    if name := _find_skipped(target, method, fast_path):
        text = 'your %s overrides `%s`, but the node calls `%s`, which bypasses it. %s'
        logger.warning(text, name, method, fast_path, _ADVICE[fast_path])


def _find_skipped(target: object, method: str, fast_path: str) -> str | None:
    """Return the class name of the layer that overrides `method`, but keeps our `fast_path`."""
    if not getattr(_look_up(target, fast_path), '__module__', '').startswith('consensual.'):
        return None
    bound = getattr(target, method)
    while type(bound) is partial:  # a subclass or a proxy may do more than forward the call
        bound = bound.func
    if type(bound) in (FunctionType, MethodType) and _module_of(bound).startswith('consensual.'):
        return None  # a wrapper has merely bound our own method
    # A proxy that only forwards defines neither name, so the objects behind it decide.
    for layer in target, _find_owner(target, method), _find_owner(target, fast_path):
        if found := _find_first((layer, *type(layer).__mro__), fast_path, method):
            return type(layer).__name__ if found == method else None
    return None


def _find_first(places: tuple[object, ...], *names: str) -> str | None:
    """Return the name that is defined in the earliest place; in a tie, the earlier name."""
    namespaces = (getattr(place, '__dict__', None) or () for place in places)
    return next((name for namespace in namespaces for name in names if name in namespace), None)


def _find_owner(target: object, method: str) -> object:
    return getattr(_look_up(target, method), '__self__', target)


def _look_up(target: object, method: str) -> object:
    """Return a method without the decorators that a tracing proxy has put around it."""
    found = unwrap(getattr(target, method), stop=ismethod)
    return found.func if isinstance(found, partial) else found

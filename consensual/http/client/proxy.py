"""`RemoteObject`: a proxy through which a client calls the methods of a replicated object.

A *decorated* method has the decorator `@command` or `@query`; see `consensual.objects`. An object
without decorated methods can have *components*: annotated attributes whose classes have some.
"""

from collections.abc import Callable, Mapping
from functools import partial
from inspect import getattr_static
from typing import Any, Protocol, get_type_hints

MARK = '_consensual_method'
"""The name of the attribute in which a decorated function keeps its `DecoratedMethod`."""


class DecoratedMethod(Protocol):
    """Converts the arguments and results of a method with the decorator `command` or `query`."""

    function: Callable[..., Any]
    is_command: bool

    def pack(self, arguments: tuple[Any, ...], keywords: Mapping[str, Any]) -> Any:
        """Return the arguments of a call as JSON text."""

    def unpack_result(self, result: Any) -> Any:
        """Return the result as the type of its annotation."""


class Sender(Protocol):
    """Sends commands and queries by name: a `Client`."""

    async def execute(self, action: str, parameters: Any = None) -> Any:
        """Apply a command, and return its result."""

    async def query(self, name: str, parameters: Any = None) -> Any:
        """Return the result of a query."""


class RemoteObject:
    """A proxy with the decorated methods of a class, or with its components. It has no replica.

    type_: the class of the replicated object.
    call: carries out a call. Its arguments are the name of the command or query, the method, and
        the packed arguments.
    prefix: precedes the names of commands and queries: 'jobs.' for the component `jobs`.

    Raises `TypeError` if the class has no decorated methods, and no components with such methods.
    """

    def __init__(
        self, type_: Any, call: Callable[[str, DecoratedMethod, Any], Any], prefix: str = ''
    ) -> None:
        vars(self).update(_type=type_, _call=call, _prefix=prefix)  # see `__setattr__`
        if not isinstance(type_, type) or not (
            _has_decorated_methods(type_) or _components_of(type_)
        ):
            raise TypeError(
                f'{type_!r} has no commands: pass the class of the replicated object. If it has '
                'several components, each of them needs an annotation in the body of the class'
            )

    def __repr__(self) -> str:
        return f'RemoteObject({self._prefix}{self._type.__name__})'

    def __getattr__(self, name: str) -> Any:
        method = _method_of(self._type, name)
        if method is not None:
            # Prefer the name in `def` to an alias, which an older version on the nodes may lack.
            original = method.function.__name__
            name = original if _method_of(self._type, original) is method else name
            return partial(self._send, self._prefix + name, method)
        if (
            not _has_decorated_methods(self._type)
            and (component := _components_of(self._type).get(name)) is not None
        ):
            return RemoteObject(component, self._call, f'{name}.')
        raise self._unavailable(name)

    def __setattr__(self, name: str, _: Any) -> None:
        raise self._unavailable(name)

    def _unavailable(self, name: str) -> AttributeError:
        return AttributeError(
            f'{self._type.__name__}.{name} is not available on a client, which has no replica of '
            'the object: only methods with the decorator @command or @query are'
        )

    def _send(self, name: str, method: DecoratedMethod, /, *arguments: Any, **keywords: Any) -> Any:
        return self._call(name, method, method.pack(arguments, keywords))


async def send(sender: Sender, name: str, method: DecoratedMethod, packed: Any) -> Any:
    """Carry out a call of a decorated method, and return its result."""
    run = sender.execute if method.is_command else sender.query
    return method.unpack_result(await run(name, packed))


def _method_of(type_: type, name: str) -> DecoratedMethod | None:
    return getattr(getattr_static(type_, name, None), MARK, None)


def _has_decorated_methods(type_: type) -> bool:
    return any(_method_of(type_, name) is not None for name in dir(type_))


def _components_of(type_: type) -> dict[str, type]:
    """Return the types of the attributes that have decorated methods, by name."""
    return {
        name: hint
        for name, hint in get_type_hints(type_).items()
        if isinstance(hint, type) and _has_decorated_methods(hint)
    }

"""`RemoteObject`: a proxy through which a client calls the methods of a replicated object.

See `consensual._parts` for decorated methods and parts.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Protocol

from consensual._parts import class_of, find_method, find_parts, is_part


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
    """A proxy with the decorated methods and the parts of a class. It has no replica.

    type_: the class of the replicated object; a generic one with its arguments.
    call: carries out a call. Its arguments are the name of the command or query, the method, and
        the packed arguments.
    prefix: precedes the names of commands and queries: 'jobs.' for the part `jobs`.

    Raises `TypeError` if the class has neither decorated methods nor parts.
    """

    def __init__(
        self, type_: Any, call: Callable[[str, DecoratedMethod, Any], Any], prefix: str = ''
    ) -> None:
        vars(self).update(_type=type_, _call=call, _prefix=prefix)  # see `__setattr__`
        if not is_part(type_):
            raise TypeError(
                f'{type_!r} has no commands: pass the class of the replicated object. If it has '
                'parts, each of them needs an annotation in the body of the class'
            )

    def __repr__(self) -> str:
        return f'RemoteObject({self._prefix}{class_of(self._type).__name__})'

    def __getattr__(self, name: str) -> Any:
        if (method := find_method(self._type, name)) is not None:
            # Prefer the name in `def` to an alias, which an older version on the nodes may lack.
            original = method.function.__name__
            action = original if find_method(self._type, original) is method else name
            found: Any = partial(self._send, self._prefix + action, method)
        elif (part := find_parts(self._type).get(name)) is not None:
            found = RemoteObject(part, self._call, f'{self._prefix}{name}.')
        else:
            raise self._unavailable(name)
        vars(self)[name] = found
        return found

    def __setattr__(self, name: str, _: Any) -> None:
        raise self._unavailable(name)

    def _unavailable(self, name: str) -> AttributeError:
        return AttributeError(
            f'{class_of(self._type).__name__}.{name} is not available on a proxy, which has no '
            'replica of the object: only methods with the decorator @command or @query are'
        )

    def _send(self, name: str, method: DecoratedMethod, /, *arguments: Any, **keywords: Any) -> Any:
        return self._call(name, method, method.pack(arguments, keywords))


async def send(sender: Sender, name: str, method: DecoratedMethod, packed: Any) -> Any:
    """Carry out a call of a decorated method, and return its result."""
    run = sender.execute if method.is_command else sender.query
    return method.unpack_result(await run(name, packed))

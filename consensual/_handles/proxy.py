"""Proxies, through which clients and threads call the methods of a replicated object.

See `consensual._parts` for decorated methods and parts.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager
from functools import wraps
from inspect import getattr_static, iscoroutine
from types import MethodType
from typing import Any

from consensual._handles.locks.api import ThreadLock
from consensual._handles.methods import Caller, Target
from consensual._host.portal import LoopThread
from consensual._parts import AT_CALLER, class_of, find_method, find_parts, is_part

CHECK_INTERVAL = 10.0
"""The `ttl` of `ThreadLock` for a block whose own is unknown."""


class RemoteObject:
    """A proxy with the decorated methods and the parts of a class. It has no replica.

    type_: the class of the replicated object; a generic one with its arguments.
    caller: carries out the calls.
    prefix: precedes the names of commands and queries: 'jobs.' for the part `jobs`.

    Raises `TypeError` if the class has neither decorated methods nor parts.
    """

    def __init__(self, type_: Any, caller: Caller, prefix: str = '') -> None:
        # These names hide no attribute of the class, and avoid `__setattr__`.
        vars(self).update(_consensual_type=type_, _consensual_place=(caller, prefix))
        if not is_part(type_):
            raise TypeError(
                f'{type_!r} has no commands: pass the class of the replicated object. If it has '
                'parts, each of them needs an annotation in the body of the class'
            )

    def __repr__(self) -> str:
        name = class_of(self._consensual_type).__name__
        return f'RemoteObject({self._consensual_place[1]}{name})'

    def __getattr__(self, name: str) -> Any:
        type_, (caller, prefix) = self._consensual_type, self._consensual_place
        function = getattr_static(class_of(type_), name, None)
        if (method := find_method(type_, name)) is not None:
            # Prefer the name in `def` to an alias, which an older version on the nodes may lack.
            original = method.function.__name__
            action = original if find_method(type_, original) is method else name
            found: Any = Target(caller, prefix + action, method)
        elif function is not None and hasattr(function, AT_CALLER):
            found = MethodType(function, self)
        elif (part := find_parts(type_).get(name)) is not None:
            found = RemoteObject(part, caller, f'{prefix}{name}.')
        else:
            raise _unavailable(type_, name)
        vars(self)[name] = found
        return found

    def __setattr__(self, name: str, _: Any) -> None:
        raise _unavailable(self._consensual_type, name)


def caller_of(proxy: RemoteObject) -> Caller:
    """Return what carries out the calls of a proxy."""
    caller: Caller = vars(proxy)['_consensual_place'][0]
    return caller


def _unavailable(type_: Any, name: str) -> AttributeError:
    return AttributeError(
        f'{class_of(type_).__name__}.{name} is not available on a proxy, which has no replica of '
        'the object: only methods with the decorator @command, @query or @at_caller are'
    )


class BlockingObject:
    """A `RemoteObject` whose calls block. They run on the event loop of `thread`.

    Where a method with `at_caller` is used with `async with` or `async for`, leave out `async`.
    """

    def __init__(self, proxy: RemoteObject, thread: LoopThread) -> None:
        vars(self)['_consensual_inner'] = proxy, thread

    def __repr__(self) -> str:
        return repr(self._consensual_inner[0])

    def __getattr__(self, name: str) -> Any:
        proxy, thread = self._consensual_inner
        found = getattr(proxy, name)
        if isinstance(found, RemoteObject):
            return BlockingObject(found, thread)
        if isinstance(found, Target):
            return found._replace(finish=thread.run)

        @wraps(found)
        def call(*arguments: Any, **keywords: Any) -> Any:
            result = found(*arguments, **keywords)
            if iscoroutine(result):
                return thread.run(result)
            if isinstance(result, AbstractAsyncContextManager):
                return ThreadLock(thread, lambda: result, CHECK_INTERVAL)
            return iterate(result, thread) if isinstance(result, AsyncIterator) else result

        return call

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._consensual_inner[0], name, value)


def iterate(items: AsyncIterator[Any], thread: LoopThread) -> Iterator[Any]:
    """Yield the items of an iterator that runs on the event loop of `thread`."""

    async def take_one() -> list[Any]:
        async for item in items:
            return [item]
        return []

    while taken := thread.run(take_one()):
        yield taken[0]

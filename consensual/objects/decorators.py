"""The decorators `command` and `query`, and what their methods call: `context` and `direct`.

The call of a decorated method is forwarded to the cluster through the `ReplicatedPart` of its
object. Every node (for a query, one node) then calls the original function with arguments copied as
JSON.
"""

from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from copy import deepcopy
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from consensual._parts import MARK
from consensual.objects.codec.canonical import CONSTANTS
from consensual.objects.methods import Method
from consensual.objects.parts import ReplicatedPart
from consensual.raft import RELEASE, Context, Entry
from consensual.raft.errors import NodeStopped, WaitingInsideProcessor
from consensual.raft.handlers import HandlerCall, current_handler, is_in_handler
from consensual.raft.records import NoOp

S = TypeVar('S')
P = ParamSpec('P')
R = TypeVar('R')

ALL_PROTOCOLS = frozenset(f'consensual {number}' for number in range(2, RELEASE + 1))
"""`Context.changes` in a new cluster without feature flags."""


def command(
    method: Callable[Concatenate[S, P], R],
) -> Callable[Concatenate[S, P], Coroutine[Any, Any, R]]:
    """Decorate a method that changes a replicated object.

    When the method is awaited, every node of the cluster runs it. All nodes run the same commands
    in the same order, and the method must be deterministic: see docs/guides/state-machine.md. The
    caller gets the result that its own node computed.

    Arguments and results are converted to JSON by their annotations. Each node has its own copy.

    Raises `InvalidParameters` for arguments that do not fit, and the errors of `Node.execute`.
    """
    return _decorate(method, is_command=True)


def query(
    method: Callable[Concatenate[S, P], R],
) -> Callable[Concatenate[S, P], Coroutine[Any, Any, R]]:
    """Decorate a method that reads a replicated object.

    When the method is awaited, its result reflects every command that was completed before the
    call, on any node. The method must not change anything. In contrast, a method without a
    decorator reads the state of this node, which may be out of date.

    Raises `InvalidParameters` for arguments that do not fit, and the errors of `Node.query`.
    """
    return _decorate(method, is_command=False)


def context() -> Context:
    """Return index, term and time of the command that is being applied; the same on every node.

    Raises `RuntimeError` outside of commands.
    """
    call = current_handler.get()
    if call is None:
        raise RuntimeError('context() can be called only by a command, while it is applied')
    return call.context()


def direct(
    method: Callable[P, Coroutine[Any, Any, R]], *, context: Context | None = None
) -> Callable[P, R]:
    """Return a function that runs a command or query at once, without going through the cluster.

    In a command, `direct(self.jobs.put)(mail)` runs another command or query, of the same object or
    of a part, in the same step. A query can run other queries in this way. In a unit test,
    `direct(Counter().add)(1)` needs neither a cluster nor an event loop.

    Arguments and result are copies, as in any other call. Exceptions are raised as they are.

    method: a method with `@command` or `@query`, bound to its object.
    context: in a unit test, what `context()` returns. Default: index 1, term 1, time 0.

    The function raises `RuntimeError` for a command if its object belongs to a cluster, and the
    caller is not a command of that cluster: only one replica would change.
    """
    described, instance = getattr(method, MARK, None), getattr(method, '__self__', None)
    if not isinstance(described, Method) or instance is None:
        raise TypeError(
            f'direct() needs a command or query of an object, without its arguments, and not '
            f'{method!r:.200}: write direct(self.jobs.put)(mail)'
        )

    def run(*args: P.args, **kwargs: P.kwargs) -> R:
        if not described.is_command or is_in_handler():
            return apply(args, kwargs)
        if (part := ReplicatedPart.find(instance)) is not None and part.caller is not None:
            raise RuntimeError(
                f'direct() would run {described.name} on this node only, because its caller is not '
                'a command: await the method instead'
            )
        with _as_command(context or Context(1, 1, 0.0, ALL_PROTOCOLS)):
            return apply(args, kwargs)

    def apply(arguments: tuple[Any, ...], keywords: dict[str, Any]) -> R:
        copies = {name: _copy(each) for name, each in keywords.items()}
        result: R = described.function(instance, *map(_copy, arguments), **copies)
        return _copy(result)

    return run


def _copy(value: R) -> R:
    return value if type(value) in CONSTANTS else deepcopy(value)


@contextmanager
def _as_command(context: Context) -> Iterator[None]:
    call = HandlerCall()
    call.is_active, call.index, call.changes = True, context.index, context.changes
    call.entry = Entry(context.term, context.time, NoOp())
    token = current_handler.set(call)
    try:
        yield
    finally:
        call.is_active = False
        current_handler.reset(token)


def _decorate(
    function: Callable[Concatenate[S, P], R], *, is_command: bool
) -> Callable[Concatenate[S, P], Coroutine[Any, Any, R]]:
    described = Method(function, is_command=is_command)
    name = described.name

    # Not async, so that a wrong call raises at once, and not only when it is awaited.
    @wraps(function)
    def call(self: S, /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        if is_in_handler():
            raise _nested_call_error(described)
        part = ReplicatedPart.find(self)
        if part is None:
            raise RuntimeError(
                f'{name}() needs a cluster: pass the object to Cluster(state=…). In a unit test, '
                f'call direct(….{function.__name__})(…)'
            )
        if part.caller is None:
            raise NodeStopped(
                f'{name}() needs a cluster that runs: call it inside `async with cluster`, '
                'or after `await cluster.start()`. In a test of a web application, first let its '
                'startup code run: `with TestClient(app) as client`'
            )
        if (action := part.actions.get(function)) is None:
            raise RuntimeError(
                f'{name}() is overridden by {type(self).__name__}, so it cannot be called'
            )
        method = part.methods[action]
        return part.caller.call(action, method, method.pack(args, kwargs))

    setattr(call, MARK, described)
    return call


def _nested_call_error(method: Method) -> WaitingInsideProcessor:
    """Return the error for a plain call in a command.

    A snapshot can store its text as an outcome, so all nodes must have the same one.
    """
    running = current_handler.get()
    is_earlier = running is not None and 'consensual 3' not in running.changes
    advice = (
        'move the code that both need to a method without a mark'
        if is_earlier
        else f'write direct(….{method.function.__name__})(…), with `from consensual import direct`'
    )
    return WaitingInsideProcessor(
        f'{method.name}() goes through the cluster, so a command or query cannot call it: {advice}'
    )

"""The decorators `command` and `query`, for the methods that go through a cluster.

The call of a decorated method is forwarded to the cluster through the `ReplicatedPart` of its
object. Every node (for a query, one node) then calls the original function with arguments copied as
JSON.
"""

import inspect
from collections.abc import Callable, Coroutine, Mapping
from copy import deepcopy
from functools import cached_property, partial, wraps
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, get_type_hints
from weakref import WeakValueDictionary

import msgspec
from msgspec.structs import astuple

from consensual.http.client.proxy import MARK
from consensual.objects.codec.canonical import SCALARS
from consensual.objects.codec.codec import Copier
from consensual.raft import Context
from consensual.raft.errors import InvalidParameters, NodeStopped, WaitingInsideProcessor
from consensual.raft.handlers import current_handler, is_in_handler
from consensual.raft.parameters import CheckedText

S = TypeVar('S')
P = ParamSpec('P')
R = TypeVar('R')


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
    if call is None or not call.is_active or call.entry is None:
        raise RuntimeError('context() can be called only by a command, while it is applied')
    return Context(call.index, call.entry.term, call.entry.time, call.changes)


class Method:
    """A method with the decorator `command` or `query`.

    function: the original function, without the decorator.
    """

    def __init__(self, function: Callable[..., Any], *, is_command: bool) -> None:
        if not inspect.isfunction(function):
            raise TypeError(
                f'{function!r} is not an ordinary method: remove other decorators, such as '
                '@staticmethod and @property'
            )
        self.function = function
        self.is_command = is_command
        self.name = function.__qualname__.rpartition('<locals>.')[2]
        if inspect.iscoroutinefunction(function):
            raise TypeError(
                f'{self.name} must be an ordinary function: remove `async`. It is awaited all the '
                'same, because the call goes through the cluster'
            )

    def __repr__(self) -> str:
        return f'Method({self.name})'

    # The following properties are computed at their first use, not by the decorator: an annotation
    # may name a class that is defined later in the user's file.

    @cached_property
    def arguments(self) -> type[msgspec.Struct]:
        """A record type with the parameters as fields. It also binds the arguments of a call."""
        hints = self._hints
        fields: dict[bool, list[Any]] = {False: [], True: []}  # key: whether it is keyword-only
        for parameter in [*inspect.signature(self.function).parameters.values()][1:]:
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
                raise TypeError(
                    f'{self.name} cannot have the parameter {parameter}: name each parameter, or '
                    'pass a list or a dict'
                )
            if parameter.name not in hints:
                raise TypeError(f'the parameter {parameter.name} of {self.name} has no annotation')
            # Only a check: raises `TypeError` if JSON cannot represent the type.
            Copier(hints[parameter.name], f'the parameter {parameter.name} of {self.name}')
            field: tuple[Any, ...] = parameter.name, hints[parameter.name]
            if parameter.default is not parameter.empty:
                copy_default = partial(deepcopy, parameter.default)
                field = *field, msgspec.field(default_factory=copy_default)
            fields[parameter.kind is parameter.KEYWORD_ONLY].append(field)
        positional = msgspec.defstruct(
            self.function.__name__, fields[False], forbid_unknown_fields=True, gc=False
        )
        if not fields[True]:
            return positional
        return msgspec.defstruct(
            self.function.__name__, fields[True], bases=(positional,), kw_only=True, gc=False
        )

    @cached_property
    def packer(self) -> Copier[msgspec.Struct]:
        """Encodes and decodes the arguments."""
        return Copier(self.arguments, f'arguments of {self.name}')

    @cached_property
    def result(self) -> Copier[Any]:
        """Encodes and decodes the result."""
        if 'return' not in self._hints:
            raise TypeError(f'{self.name} has no return annotation: add `-> None`, for example')
        return Copier(self._hints['return'], f'the result of {self.name}')

    @cached_property
    def _packs_all_fields(self) -> bool:
        return self.packer.is_plain and not self.packer.has_hooks

    @cached_property
    def _hints(self) -> dict[str, Any]:
        return type_hints(self.function, self.name)

    def pack(
        self, arguments: tuple[Any, ...], keywords: Mapping[str, Any]
    ) -> CheckedText | msgspec.Raw:
        """Return the arguments of a call as JSON text; a `CheckedText` if no field can be missing.

        Raises `TypeError` for missing and unknown arguments, as a function does, and
        `InvalidParameters` for values that do not fit to the annotations.
        """
        # Not `self.arguments`: since Python 3.12, two threads can compute that at the same time and
        # get different record types. The packer would reject a record of the other type.
        packer = self.packer
        try:
            bound = packer.type(*arguments, **keywords)
        except TypeError as error:
            raise TypeError(f'{self.name}(): {error}') from None
        try:
            text = packer.encode(bound)
        except ValueError as error:
            raise InvalidParameters(f'invalid {error}') from error
        return CheckedText(text) if self._packs_all_fields else msgspec.Raw(text)

    def validate(self, text: str) -> None:
        """Raise `ValueError` if new arguments do not fit, or if a hook of a class rejects them."""
        try:
            self.packer.decode(text)
        except ValueError:
            raise
        except Exception as error:  # msgspec converts only `TypeError` and `ValueError`
            raise ValueError(repr(error)) from error

    def bind(self, instance: object) -> Callable[[Any], Any]:
        """Return a function that calls the method of `instance` with a record of `arguments`.

        That function returns the result as JSON types, which are the same for equal results in all
        processes. It raises `ValueError` if the result does not fit to its annotation.
        """
        function, result_of = self.function, self.result
        parameters = [*inspect.signature(function).parameters.values()][1:]
        keywords = [each.name for each in parameters if each.kind is each.KEYWORD_ONLY]
        count = len(parameters) - len(keywords)
        returned = self._hints['return'] or type(None)
        plain = returned if returned in SCALARS else None  # the result type if it needs no copy

        def run(packed: Any) -> Any:
            if keywords:
                values = astuple(packed)
                named = dict(zip(keywords, values[count:], strict=True))
                result = function(instance, *values[:count], **named)
            else:
                result = function(instance, *astuple(packed))
            if type(result) is plain:
                return result
            return msgspec.json.decode(result_of.encode(result, is_complete=True))

        return run

    def unpack_result(self, result: Any) -> Any:
        """Convert a result from JSON types (see `bind`) to the type of its annotation."""
        if type(result) is (self._hints['return'] or type(None)):
            return result
        if self.result.has_hooks:  # the command is applied, so they must not reject its result
            return self.result.restore(msgspec.json.encode(result))
        return msgspec.convert(result, self._hints['return'], str_keys=True)


class Caller(Protocol):
    """Carries out the calls of decorated methods; see `Cluster`."""

    async def call(self, action: str, method: Method, packed: Any) -> Any:
        """Run a method on the cluster.

        action: the name of the command or query in the cluster.
        packed: the arguments, from `Method.pack`.
        """


class ReplicatedPart:
    """A component: an object whose decorated methods go through a cluster.

    A component is either the whole `state` of a `Cluster`, or one attribute of that state.

    prefix: precedes the names of its methods: 'orders.' for `state.orders`, '' for the whole state.
    methods: its decorated methods by name, with the prefix. A method with an alias has two names.
    actions: for each method, the name that calls use.
    """

    def __init__(self, instance: object, prefix: str) -> None:
        self.instance = instance
        self.prefix = prefix
        self.caller: Caller | None = None  # while it is connected
        self._was_connected = False
        methods = _methods_of(type(instance))
        self.methods = {prefix + name: method for name, method in methods.items()}
        self.actions: dict[Method, str] = {}
        for name, method in methods.items():
            # Prefer the name in `def` to an alias, which an older version on other nodes may lack.
            if method not in self.actions or name == method.function.__name__:
                self.actions[method] = prefix + name
        _components.setdefault(id(instance), self)

    def __repr__(self) -> str:
        return f'ReplicatedPart({self.prefix}{type(self.instance).__name__})'

    def connect(self, caller: Caller) -> None:
        """Send the calls of the object's methods to `caller`, until `disconnect`."""
        last = _components.get(id(self.instance))
        is_connected = last is not None and last.caller is not None
        if last is not self and (is_connected or self._was_connected):
            raise ValueError(
                f'{self.instance!r} is used by another Cluster, or was used by one since this one '
                'stopped: create an object for each'
            )
        self.caller, self._was_connected = caller, True
        _components[id(self.instance)] = self

    def disconnect(self) -> None:
        """From now on, the decorated methods raise `NodeStopped`, as before `connect`."""
        self.caller = None


_components: WeakValueDictionary[int, ReplicatedPart] = WeakValueDictionary()
"""By the id of an object: its component that was connected last, or else the first one made for it.

The id is not reused while the component exists, because the component keeps the object alive.

The component is not stored in the object, which may have slots, and whose attributes go into
snapshots.
"""


def _methods_of(type_: type) -> dict[str, Method]:
    """Return the decorated methods of a class and its base classes by name."""
    found = {}
    for name in dir(type_):
        value = inspect.getattr_static(type_, name, None)
        if isinstance(value, staticmethod | classmethod) and hasattr(value.__func__, MARK):
            raise TypeError(
                f'{type_.__name__}.{name} is decorated, so it must be an ordinary method'
            )
        if hasattr(value, MARK):
            found[name] = getattr(value, MARK)
        elif any(hasattr(vars(base).get(name), MARK) for base in type_.__mro__):
            raise TypeError(
                f'{type_.__name__}.{name} replaces a command or query: decorate it as well, or '
                'give it another name'
            )
    return found


def type_hints(annotated: Any, name: str) -> dict[str, Any]:
    """Return the annotations of a function or class. Raises `TypeError` if they are not defined.

    name: the name of the function or class, for the error message.
    """
    try:
        return get_type_hints(annotated, include_extras=True)
    except NameError as error:
        raise TypeError(
            f'an annotation of {name} is not defined: {error}; define or import it at the top of '
            'the file, and not only for type checkers'
        ) from error


def has_methods(instance: object) -> bool:
    """Return whether the object has a method with `@command` or `@query`."""
    return bool(_methods_of(type(instance)))


def _decorate(
    function: Callable[Concatenate[S, P], R], *, is_command: bool
) -> Callable[Concatenate[S, P], Coroutine[Any, Any, R]]:
    method = Method(function, is_command=is_command)

    # Not async, so that a wrong call raises at once, and not only when it is awaited.
    @wraps(function)
    def call(self: S, /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        if is_in_handler():  # a snapshot can store this text as an outcome, so it must not change
            raise WaitingInsideProcessor(
                f'{method.name}() goes through the cluster, so a command or query cannot call it: '
                'move the code that both need to a method without a mark'
            )
        component = _components.get(id(self))
        if component is None:
            raise RuntimeError(
                f'{method.name}() needs a cluster: pass the object to Cluster(state=…)'
            )
        if component.caller is None:
            raise NodeStopped(
                f'{method.name}() needs a cluster that runs: call it inside `async with cluster`, '
                'or after `await cluster.start()`. In a test of a web application, first let its '
                'startup code run: `with TestClient(app) as client`'
            )
        if method not in component.actions:
            raise RuntimeError(
                f'{method.name}() is overridden by {type(self).__name__}, so it cannot be called'
            )
        return component.caller.call(component.actions[method], method, method.pack(args, kwargs))

    setattr(call, MARK, method)
    return call

"""`Conditions`: a command's `when` and `unless`, and the arguments that they read."""

import inspect
from collections.abc import Callable, Hashable, Mapping
from operator import attrgetter
from typing import Any

import msgspec

from consensual._introspection import signature_of
from consensual._parts import MARK
from consensual.objects.codec.forms import decode, encode, split_object
from consensual.objects.exceptions import DeclaredExceptions

Bound = Callable[[Any], object]
"""A condition of one part, as a function of the command's decoded arguments."""

_NULL = msgspec.Raw(b'null')


class Conditions:
    """The conditions of the method `name`, which has these parameters. Either may be None."""

    def __init__(self, name: str, parameters: list[str], when: Any, unless: Any) -> None:
        self._when = when
        self._unless = unless
        self.when_names = _parameters_of_condition(when, parameters, name)
        self._unless_names = _parameters_of_condition(unless, parameters, name)
        if unless is not None and when is None:
            raise TypeError(f'{name} has `unless`, but no condition to bypass: add `when`')

    def hold(self, instance: object, arguments: Mapping[str, Any]) -> bool:
        """Return whether the command may run now."""
        named = {name: arguments[name] for name in self._unless_names}
        if self._when is None or (self._unless is not None and self._unless(instance, **named)):
            return True
        return bool(self._when(instance, **{name: arguments[name] for name in self.when_names}))

    def condition_key(self, text: str) -> Hashable:
        """Return a key that groups waiting calls whose conditions always give the same result.

        The key consists of the arguments that `when` and `unless` read. If all the arguments that
        `unless` reads are None, they are left out, so the result equals `when_key`.
        """
        if self._unless_names:
            arguments = split_object(text)
            for name in self._unless_names:
                if arguments.get(name, _NULL) != _NULL:
                    return _select_arguments(text, self.when_names + self._unless_names)
        return self.when_key(text)

    def when_key(self, text: str) -> str:
        """Return the JSON of the arguments that `when` reads, as a key for grouping calls."""
        return _select_arguments(text, self.when_names)

    def bind(
        self, root: object, path: str, raises: DeclaredExceptions
    ) -> tuple[Bound, Bound | None]:
        """Return `when` and `unless`, bound to the part at `path`."""
        find = attrgetter(path) if path else lambda _: root

        def bind(condition: Any, names: tuple[str, ...]) -> Bound:
            holds = raises.catching(condition, is_condition=True)
            if not names:
                return lambda _: holds(find(root))
            return lambda packed: holds(find(root), **{it: getattr(packed, it) for it in names})

        unless = None if self._unless is None else bind(self._unless, self._unless_names)
        return bind(self._when, self.when_names), unless


def _select_arguments(text: str, names: tuple[str, ...]) -> str:
    """Return a JSON object with only the named arguments; '' if `names` is empty."""
    if not names:
        return ''
    arguments = split_object(text)  # the others can be large, so they stay JSON
    return encode({it: decode(arguments[it]) for it in names if it in arguments}).decode()


def _parameters_of_condition(when: Any, names: list[str], method: str) -> tuple[str, ...]:
    """Return the parameters of a command that its condition takes. Raises `TypeError`."""
    if when is None:
        return ()
    if not callable(when) or inspect.iscoroutinefunction(when) or hasattr(when, MARK):
        raise TypeError(
            f'the condition of {method} must be an ordinary function without a decorator, such as '
            '`when=lambda self: self.items`'
        )
    own = [*signature_of(when).parameters]
    if not own or not {*own[1:]} <= {*names}:
        raise TypeError(
            f'the condition of {method} has the parameters ({", ".join(own)}): it must take the '
            'object first, followed by any of the parameters of the command: '
            f'({", ".join(names)})'
        )
    return tuple(own[1:])

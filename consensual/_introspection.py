"""Inspects classes and signatures in the same way on every supported Python."""

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from inspect import Signature


def find_definition(cls: type, name: str) -> tuple[type, Any]:
    """Return the class that defines an attribute, and its value there; `(cls, None)` if none."""
    for owner in cls.__mro__:
        if name in vars(owner):
            return owner, vars(owner)[name]
    return cls, None


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> 'Signature':
    """Like `inspect.signature`, but the annotations need not be defined.

    From Python 3.14 on, they may name a later class, or an import under `TYPE_CHECKING`.
    """
    from inspect import signature  # noqa: PLC0415 - slow to import

    if sys.version_info >= (3, 14):
        from annotationlib import Format  # noqa: PLC0415 - new in that version

        return signature(
            function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF
        )
    return signature(function, follow_wrapped=follow_wrapped)


def find_signature_error(
    function: Callable[..., Any], *arguments: object, may_drop_arguments: bool = False
) -> TypeError | None:
    """Return the error that a call with these arguments would raise, if a signature shows one.

    A decorator may supply further arguments, so the function that it wraps need only have room for
    the given ones. A function whose signature cannot be read, such as some built-in ones, passes.

    may_drop_arguments: a decorator may also keep arguments to itself, so ignore what it wraps.
    """
    if not callable(function):
        return TypeError(f'{function!r} is not a callable object')
    outer = _try_signature(function, follow_wrapped=False)
    inner = None if may_drop_arguments else _try_signature(function, follow_wrapped=True)
    try:
        if outer is not None:
            outer.bind(*arguments)
        if inner is not None:
            inner.bind_partial(*arguments)
    except TypeError as error:
        return error
    return None


def _try_signature(function: Callable[..., Any], *, follow_wrapped: bool) -> 'Signature | None':
    try:
        return signature_of(function, follow_wrapped=follow_wrapped)
    except Exception:  # noqa: BLE001 - this evaluates annotations, which a call does not
        return None


def annotated_names(cls: type) -> set[str]:
    """Return the names that a class itself annotates. The annotations need not be defined."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations  # noqa: PLC0415 - new in that version

        return {*get_annotations(cls, format=Format.FORWARDREF)}
    from inspect import get_annotations  # noqa: PLC0415 - slow to import

    return {*get_annotations(cls)}

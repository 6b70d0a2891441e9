"""The types whose conversion the program has chosen."""

from collections.abc import Callable
from typing import Any, NamedTuple

from ._names import class_name
from ._values import PLAIN
from .errors import InvalidInput


class Conversion(NamedTuple):
    kind: type
    name: str
    encode: Callable[[Any], object]
    decode: Callable[[Any], object]


def register_type[T](
    kind: type[T],
    encode: Callable[[T], object],
    decode: Callable[[Any], T],
    *,
    name: str | None = None,
) -> None:
    """Lets a class travel in the arguments and results of tasks. Sender and worker both call it.

    Args:
        kind: The class. An object of a subclass travels too, if `decode` gives an equal one.
        encode: Returns a value that can travel.
        decode: Reverses `encode`.
        name: What the receiver knows it by. The default is the module and the name of the class.
    """
    if not isinstance(kind, type) or kind in PLAIN or kind in (list, dict, object):
        raise InvalidInput(f"{kind!r} is no class that JSON lacks (register a class of your own)")

    conversion = Conversion(kind, name or class_name(kind), encode, decode)
    known = _by_name.get(conversion.name)
    # A module can be imported twice, as a script and by its name.
    if known and class_name(known.kind) != class_name(kind):
        raise InvalidInput(f"two types have the name `{conversion.name}` (pass `name=` to one)")
    by_class[kind] = _by_name[conversion.name] = conversion


def conversion_of(kind: type) -> Conversion | None:
    return next((by_class[it] for it in kind.__mro__ if it in by_class), None)


def conversion_named(name: str) -> Conversion:
    if name not in _by_name:
        raise TypeError(f"this process lacks the type `{name}` (call `althing.register_type`)")
    return _by_name[name]


by_class: dict[type, Conversion] = {}
_by_name: dict[str, Conversion] = {}

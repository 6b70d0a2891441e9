"""Describes what a loaded module has in its variables, so that two processes can compare that.

Data and the module's own code count. An object that holds a resource has only its class.
"""

import dis
import hashlib
import marshal
import os
from collections import deque
from contextlib import suppress
from functools import lru_cache
from types import CodeType, FunctionType, MappingProxyType
from typing import Any

from .._version import Variables, loaded_variables
from .fingerprint import fingerprint
from .ownership import is_own

SCALARS = frozenset([str, bytes, int, float, complex, bool, type(None)])
# The packages whose objects are data, and have the same pickle in each process.
_PICKLED = {"array", "datetime", "decimal", "fractions", "pathlib", "re", "uuid"}
_PICKLED |= {"numpy", "pandas", "polars", "pyarrow", "scipy", "sklearn", "xarray"}
# The packages whose objects have their data in their attributes.
_NAMESPACES = frozenset(["argparse", "configparser", "types"])
# The other instructions differ if a function is compiled apart from its module, as in IPython.
_OPERATORS = {dis.opmap[it] for it in ("BINARY_OP", "COMPARE_OP", "CONTAINS_OP", "IS_OP")}
_NUMBERS = {number for name, number in dis.opmap.items() if name == "LOAD_SMALL_INT"}
# It equals nothing of another run.
_UNREADABLE = os.urandom(8).hex()


def digests_of(variables: Variables) -> dict[str, str]:
    """Returns a hash for each variable of a module."""
    digests = {}
    reader = _Reader()
    for name, value in variables.copy().items():
        if name.startswith("__"):
            continue
        try:
            digests[name] = reader.digest(value)
        except Exception:
            # Its pickle has failed, or it is too deep.
            digests[name] = _UNREADABLE
            reader = _Reader()
    return digests


def differing(wanted: dict[str, str], own: dict[str, str]) -> list[str]:
    """Returns the variables that differ, apart from those that each process fills by itself."""

    def is_exempt(name: str) -> bool:
        is_cache = wanted[name] in _EMPTY or (name.startswith("_") and own[name] in _BLANK)
        return is_cache or own[name] == _UNREADABLE

    return [it for it in wanted if own.get(it, wanted[it]) != wanted[it] and not is_exempt(it)]


class _Reader:
    """It asks only the class of a value, because `isinstance` would wake a lazy object."""

    def __init__(self) -> None:
        self._known: dict[int, tuple[object, str]] = {}
        """Each object is read once, however many others refer to it."""

    def digest(self, value: Any) -> str:
        if type(value) in SCALARS:
            return _hash(value)
        if id(value) not in self._known:
            self._known[id(value)] = value, "enclosing"
            parts = self._parts_of(value)
            if not SCALARS.issuperset(map(type, parts)):
                parts = [it if type(it) in SCALARS else [self.digest(it)] for it in parts]
            self._known[id(value)] = value, _hash([type(value).__qualname__, parts])
        return self._known[id(value)][1]

    def _parts_of(self, value: Any) -> list[Any]:
        kind = type(value)
        if issubclass(kind, dict):
            return [*dict.keys(value), *dict.values(value)]
        if issubclass(kind, list | tuple | deque):
            return list(value)
        if issubclass(kind, set | frozenset):
            return sorted(map(self.digest, value))
        if kind is MappingProxyType:
            return [*value.keys(), *value.values()]
        if issubclass(kind, FunctionType | CodeType | type | property | staticmethod | classmethod):
            return self._code_of(value)
        return _data_of(value)

    def _code_of(self, value: Any) -> list[Any]:
        if isinstance(value, CodeType):
            steps = zip(value.co_code[::2], value.co_code[1::2], strict=True)
            operations = [step for step in steps if step[0] in _OPERATORS | _NUMBERS]
            return [value.co_names, value.co_consts, operations]
        if isinstance(value, property):
            return [value.fget, value.fset]
        if isinstance(value, staticmethod | classmethod):
            return [value.__func__]
        if not _is_own(str(value.__module__)):
            return [value.__module__, value.__qualname__]
        if isinstance(value, FunctionType):
            wrapped = vars(value).get("__wrapped__")
            return [value.__code__, value.__defaults__, value.__kwdefaults__, wrapped]

        members = sorted(vars(value).items(), key=lambda member: member[0])
        return [it for it in members if type(it[1]) is FunctionType or not it[0].startswith("__")]


def _data_of(value: Any) -> list[Any]:
    kind = type(value)
    package = str(kind.__module__).partition(".")[0]
    if package == "numpy" and kind.__name__ == "memmap":
        return [str(value.filename), value.shape]
    # The state of a random generator is no setting.
    if package in _PICKLED and not kind.__module__.startswith("numpy.random"):
        return [fingerprint(value, loaded_variables("numpy.random.mtrand").get("_rand"))]
    for base in (str, bytes, int, float, range):
        if issubclass(kind, base):
            return [base.__repr__(value)]

    attributes: dict[str, Any] = {}
    with suppress(AttributeError):
        attributes = object.__getattribute__(value, "__dict__")
    if not (package in _NAMESPACES or _is_own(kind.__module__)):
        return [attributes.get("__wrapped__")]
    slots = [it for base in kind.__mro__ for it in vars(base).get("__slots__", ())]
    return [attributes, *(getattr(value, it, None) for it in slots if not it.startswith("__"))]


@lru_cache(1000)
def _is_own(module: str) -> bool:
    return is_own(loaded_variables(module))


def _hash(plain: Any) -> str:
    # Later versions of the format show which objects are shared.
    return hashlib.sha256(marshal.dumps(plain, 2)).hexdigest()[:16]


_EMPTY = {_Reader().digest(it) for it in (None, dict[str, str](), list[str](), set[str]())}
_BLANK = _EMPTY | {_Reader().digest(it) for it in (False, 0)}

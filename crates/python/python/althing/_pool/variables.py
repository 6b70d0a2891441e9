"""Describes what a loaded module has in its variables, so that two processes can compare that.

Data and the module's own code count. An object that holds a resource has only its class.
"""

import dis
import hashlib
import marshal
from collections import deque
from contextlib import suppress
from functools import lru_cache
from types import CodeType, FunctionType, MappingProxyType
from typing import Any

from .._version import Variables, is_of_program, loaded_variables
from .fingerprint import fingerprint

SCALARS = frozenset([str, bytes, int, float, complex, bool, type(None)])
# The packages whose objects are data, and have the same pickle in each process.
_PICKLED = {"array", "datetime", "decimal", "fractions", "pathlib", "re", "uuid"}
_PICKLED |= {"numpy", "pandas", "polars", "pyarrow", "scipy", "sklearn", "xarray"}
# The packages whose objects have their data in their attributes.
_NAMESPACES = frozenset(["argparse", "configparser", "types"])
# The other instructions differ if a function is compiled apart from its module, as in IPython.
_OPERATORS = {dis.opmap[it] for it in ("BINARY_OP", "COMPARE_OP", "CONTAINS_OP", "IS_OP")}
_NUMBERS = {number for name, number in dis.opmap.items() if name == "LOAD_SMALL_INT"}


def digests_of(variables: Variables) -> dict[str, str]:
    """Returns a hash for each variable of a module."""
    digests = {}
    for name, value in variables.copy().items():
        # Another thread can change a value, and the pickle of one can fail.
        with suppress(Exception):
            if not name.startswith("__"):
                digests[name] = _digest(value, str(variables.get("__name__")))
    return digests


def differing(wanted: dict[str, str], own: dict[str, str]) -> list[str]:
    """Returns the variables that differ, apart from those that each process fills by itself."""

    def is_cache(name: str) -> bool:
        return wanted[name] in _EMPTY or (name.startswith("_") and own[name] in _BLANK)

    return [it for it in wanted if own.get(it, wanted[it]) != wanted[it] and not is_cache(it)]


def _digest(value: object, module: str) -> str:
    reader = _Reader(module)
    reader.read(value)
    return reader.digest.hexdigest()[:16]


class _Reader:
    """It asks only the class of a value, because `isinstance` would wake a lazy object."""

    def __init__(self, module: str) -> None:
        self.digest = hashlib.sha256()
        self._module = module
        self._enclosing: set[int] = set()

    def read(self, value: Any) -> None:
        if type(value) in SCALARS:
            self._add(value)
        elif id(value) not in self._enclosing:
            self._enclosing.add(id(value))
            self._add(type(value).__qualname__)
            self._read_all(self._parts_of(value))
            self._enclosing.remove(id(value))

    def _read_all(self, parts: list[Any]) -> None:
        if SCALARS.issuperset(map(type, parts)):
            return self._add(parts)
        self._add(len(parts))
        for part in parts:
            self.read(part)

    def _add(self, plain: Any) -> None:
        # Later versions of the format show which objects are shared.
        self.digest.update(marshal.dumps(plain, 2))

    def _parts_of(self, value: Any) -> list[Any]:
        kind = type(value)
        if issubclass(kind, dict):
            return [*dict.keys(value), *dict.values(value)]
        if issubclass(kind, list | tuple | deque):
            return list(value)
        if issubclass(kind, set | frozenset):
            return sorted(_digest(item, self._module) for item in value)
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
        if value.__module__ != self._module:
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
        return [fingerprint(value)]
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
    variables = loaded_variables(module)
    return "__file__" in variables and is_of_program(variables, "__main__")


_EMPTY = {_digest(it, "") for it in (None, dict[str, str](), list[str](), set[str]())}
_BLANK = _EMPTY | {_digest(it, "") for it in (False, 0)}

"""Identifies a function, so that another process finds the same one or none."""

import inspect
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from types import BuiltinFunctionType, MethodDescriptorType, ModuleType, WrapperDescriptorType
from typing import Any, NamedTuple

from ._source import digest_of
from ._version import version_of
from .errors import InvalidInput

# The second name is that of the script in a child that `multiprocessing` has spawned.
_SCRIPTS = ("__main__", "__mp_main__")


def identify(function: Callable[..., object]) -> tuple[str, "Origin"]:
    """Returns a function's name and origin, or raises `InvalidInput` if workers cannot find it."""
    name: str = getattr(function, "__qualname__", "<>")
    if "<" in name:
        hint = 'define it in a module, or use `serializer="pickle"`'
        raise InvalidInput(f"{function!r} has no name for workers ({hint})")
    bound = inspect.unwrap(function, stop=lambda it: hasattr(it, "__self__"))
    target = getattr(bound, "__self__", None)
    owner = target.__qualname__ if isinstance(target, type) else ""
    if "<" in owner or not (target is None or isinstance(target, type | ModuleType)):
        hint = "call it from a module-level function"
        raise InvalidInput(f"{function!r} is bound to an object that workers lack ({hint})")
    module = getattr(target if owner else function, "__module__", None) or ""
    # A module that a loader or a profiler runs is not in `sys.modules`.
    variables = getattr(bound, "__globals__", {})
    if variables.get("__name__") != module:
        variables = _variables(sys.modules.get(module))
    path = f"{owner}.{function.__name__}" if owner else name
    if not _is_at(function, variables, path):
        module, variables, name = _find_variable(function, module, variables)
        path, owner = name, ""
    version = version_of(function, variables, path.partition(".")[0])
    if module not in _SCRIPTS:
        return name, Origin(module, owner, "", "", version)
    script = variables.get("__file__", "")
    digest = digest_of(function, script, path.partition(".")[0])
    return name, Origin("__main__", owner, script and os.path.abspath(script), digest, version)


class Origin(NamedTuple):
    """What tells two functions of one name apart. A field that does not apply is empty."""

    module: str
    owner: str
    """The class that a class method is bound to, which can be a subclass of the defining one."""
    script: str
    """The path of `__main__`, which another process can import under its own name."""
    digest: str
    """The hash of the function and its helpers in `__main__`, which another script can copy."""
    version: dict[str, str]
    """The hash of what the function uses of each module."""

    @classmethod
    def of(cls, fields: dict[str, Any]) -> "Origin":
        """Returns the origin in a call, which leaves out the empty fields."""
        return cls(
            fields.get("module", ""),
            fields.get("owner", ""),
            fields.get("script", ""),
            fields.get("digest", ""),
            fields.get("version", {}),
        )

    def has_version_of(self, other: "Origin") -> bool:
        """Returns whether the code is the same, as far as both processes can tell."""
        if not other.version:
            # A stored call can lack its version.
            return not (self.digest and other.digest) or self.digest == other.digest
        return all(other.version.get(part, own) == own for part, own in self.version.items())

    def matches(self, other: "Origin") -> bool:
        """Returns whether both describe the same function, in any version."""
        if self.owner != other.owner:
            return False
        if self.module != other.module:
            return self._is_script_of(other.module) or other._is_script_of(self.module)
        if self.digest and other.digest and self.digest != other.digest:
            return bool(self.script) and self.script == other.script
        return True

    def _is_script_of(self, module: str) -> bool:
        return os.path.splitext(self.script)[0].endswith("/" + module.replace(".", "/"))

    def __str__(self) -> str:
        return f"`{self.script or self.module}{self.owner and ':'}{self.owner}`"


def _is_at(function: object, variables: dict[str, Any], path: str) -> bool:
    """Returns whether the name is the function's own. A wrapper copies that of another."""
    if isinstance(function, BuiltinFunctionType | MethodDescriptorType | WrapperDescriptorType):
        return True
    first, *rest = path.split(".")
    found = variables.get(first)
    for attribute in rest:
        found = getattr(found, attribute, None)
    # Each access to a class method creates an object.
    return found is function or (inspect.ismethod(found) and found == function)


def _find_variable(
    function: object, own_module: str, own_variables: dict[str, Any]
) -> tuple[str, dict[str, Any], str]:
    """Returns the module, its variables, and the name of the first one that is `function`."""
    # A script comes last, because it often only imports the function.
    loaded = sorted(sys.modules.copy().items(), key=lambda it: (it[0] in _SCRIPTS, it[0]))
    others = [(module, _variables(it)) for module, it in loaded]
    for module, variables in [(own_module, own_variables), *others]:
        for name, value in variables.copy().items():
            if value is function:
                return module, variables, name
    hint = "assign it to a name in a module, as in `safe_report = locked(report)`"
    raise InvalidInput(f"{function!r} is not what its module has under that name ({hint})")


def _variables(module: object) -> dict[str, Any]:
    # `vars` would load a lazy module.
    with suppress(AttributeError):
        return dict(object.__getattribute__(module, "__dict__"))
    return {}

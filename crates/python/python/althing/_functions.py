"""The functions that a job's calls name, and the format of those calls."""

import hashlib
import inspect
import json
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from types import ModuleType
from typing import Any, NamedTuple, Self

from ._callables import finished, require_plain
from .errors import InvalidInput

Function = Callable[..., Any]


class Functions:
    """The functions that a process runs. A call names its function, so no code travels."""

    def __init__(self) -> None:
        self._by_name: dict[str, tuple[Function, _Origin]] = {}

    def add(self, function: Function) -> str:
        """Registers a function, and returns its name."""
        name: str = getattr(function, "__qualname__", "<>")
        if "<" in name:
            raise InvalidInput(f"{function!r} has no name for workers (define it in a module)")
        if name not in self._by_name:
            require_plain(function)
            self._by_name.setdefault(name, (function, _Origin.of(function)))
        if self._by_name[name][0] != function:
            raise InvalidInput(f"two functions have the name `{name}` (rename one)")
        return name

    def encode(self, function: Function, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
        """Returns a call as the input of a task."""
        name = self.add(function)
        origin = {key: it for key, it in self._by_name[name][1]._asdict().items() if it}
        call = {"function": name, "origin": origin, "args": args, "kwargs": kwargs}
        return json.dumps(call, allow_nan=False)

    def run(self, encoded: str) -> Any:
        """Runs a call, and returns its result."""
        call = json.loads(encoded)
        name = call["function"]
        if name not in self._by_name:
            raise InvalidInput(f"the worker lacks the function `{name}` (pass it to `work`)")
        function, own = self._by_name[name]
        # The calls of earlier releases have no origin.
        if "origin" in call:
            wanted = _Origin(*(call["origin"].get(key, "") for key in _Origin._fields))
            if not own.matches(wanted):
                hint = "import it from one module in both programs"
                raise InvalidInput(f"the worker has `{name}` of {own}, not of {wanted} ({hint})")
        return finished(function(*call["args"], **call["kwargs"]))


class _Origin(NamedTuple):
    """What tells two functions of one name apart. A field that does not apply is empty."""

    module: str
    owner: str
    """The class that a class method is bound to, which can be a subclass of the defining one."""
    script: str
    """The path of `__main__`, which another process can import under its own name."""
    digest: str
    """The hash of the function's source in `__main__`, of which another script can have a copy."""

    @classmethod
    def of(cls, function: Function) -> Self:
        """Raises `InvalidInput` for a method whose object a worker cannot identify."""
        bound = inspect.unwrap(function, stop=lambda it: hasattr(it, "__self__"))
        target = getattr(bound, "__self__", None)
        owner = target.__qualname__ if isinstance(target, type) else ""
        if "<" in owner or not (target is None or isinstance(target, type | ModuleType)):
            hint = "call it from a module-level function"
            raise InvalidInput(f"{function!r} is bound to an object that workers lack ({hint})")
        module = getattr(target if owner else function, "__module__", None) or ""
        # The second name is that of the script in a child that `multiprocessing` has spawned.
        if module not in ("__main__", "__mp_main__"):
            return cls(module, owner, "", "")
        script, digest = getattr(sys.modules[module], "__file__", ""), ""
        with suppress(OSError, TypeError):
            digest = hashlib.sha256(inspect.getsource(function).encode()).hexdigest()[:16]
        return cls("__main__", owner, script and os.path.abspath(script), digest)

    def matches(self, other: "_Origin") -> bool:
        """Returns whether both describe the same function."""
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

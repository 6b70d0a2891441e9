"""The functions that a job's calls name, and the format of those calls."""

import os
import time
from typing import Any

from . import _codec
from ._callables import finished, require_plain
from ._carrier import Function
from ._edits import Edits
from ._origin import Origin, identify
from ._version import LateImports
from .errors import InvalidInput

# The time at which this process loads its code, near enough.
_LOADED = time.time()


class LeftToOthers(Exception):
    """This worker must not run the call, and another one can."""


class UnknownFunction(Exception):
    """This worker lacks the function of one call."""


class Functions:
    """The functions that a process runs. A call names its function, so no code travels."""

    def __init__(self) -> None:
        self._definitions: list[tuple[Function, Origin, LateImports]] = []
        self._by_name: dict[str, int] = {}
        """The latest definition. Open calls of this executor still get the one that they name."""
        self._owner = os.urandom(6).hex()
        self._edits = Edits()

    def add(self, function: Function) -> str:
        """Registers a function, and returns its name."""
        for name, position in self._by_name.copy().items():
            if self._definitions[position][0] == function:
                return name
        require_plain(function)
        self._edits.watch_loaded()
        name, origin = identify(function)
        if name in self._by_name:
            known = self._definitions[self._by_name[name]][1]
            if (known.module, known.owner) != (origin.module, origin.owner):
                raise InvalidInput(f"two functions have the name `{name}` (rename one)")
        self._definitions.append((function, origin, LateImports(origin.version)))
        self._by_name[name] = len(self._definitions) - 1
        return name

    def encode(
        self, function: Function, args: tuple[Any, ...], kwargs: dict[str, Any], has_slots: bool
    ) -> tuple[str, dict[str, Any]]:
        """Returns a call, and the further fields of its task, which tell of the submitter.

        With `has_slots`, this process runs calls too.
        """
        name = self.add(function)
        position = self._by_name[name]
        origin = {key: it for key, it in self._definitions[position][1]._asdict().items() if it}
        call = {"function": name, "origin": origin, "args": list(args), "kwargs": kwargs}
        # Without `reads_types`, a worker of 0.3.0 would return a tuple as a list.
        submitter = {"has_slots": has_slots, "loaded": _LOADED, "reads_types": True}
        return _codec.encode(call), submitter | {"own": {self._owner: position}}

    def run(self, encoded: str) -> str:
        """Runs a call, and returns its encoded result."""
        call = _codec.decode(encoded)
        name = call["function"]
        if name not in self._by_name:
            # As for another version, only a submitter with slots is sure to get its result.
            kind = UnknownFunction if call.get("has_slots") else InvalidInput
            raise kind(f"the worker lacks the function `{name}` (pass it to `work`)")
        position = call.get("own", {}).get(self._owner, self._by_name[name])
        function, own, late_imports = self._definitions[position]
        # A stored call can lack its origin.
        if "origin" in call:
            wanted = Origin.of(call["origin"])
            if not own.matches(wanted):
                hint = "import it from one module in both programs"
                raise InvalidInput(f"the worker has `{name}` of {own}, not of {wanted} ({hint})")
            edited = self._edits.before(call.get("loaded", 0))
            has_version = own.has_version_of(wanted)
            if edited or not has_version:
                hint = "restart the worker and the submitter with the same code"
                code = edited if has_version else f"`{name}` of {own}"
                reason = f"the worker has another version of {code} ({hint})"
                # Without the submitter's slots, a call that is handed back could wait forever.
                raise LeftToOthers(reason) if call.get("has_slots") else InvalidInput(reason)
        _require_unchanged(late_imports)
        result = finished(function(*call["args"], **call["kwargs"]))
        self._edits.watch_loaded()
        _require_unchanged(late_imports)
        return _codec.encode(result)


def _require_unchanged(late_imports: LateImports) -> None:
    if module := late_imports.changed():
        reason = f"the worker imported another version of `{module}` than it started with"
        raise InvalidInput(f"{reason} (restart the worker and the submitter with the same code)")

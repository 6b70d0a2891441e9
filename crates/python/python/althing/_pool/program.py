"""Describes the submitter's program, so that all processes run the same code.

Pickle only names what a module defines. So the text of each module that is not installed travels,
if it is loaded or an import statement names it. A process runs one generation of the program, and
a reload, a changed file or a changed initializer starts the next.
"""

import hashlib
import json
import math
import operator
import os
import pickle
import sys
import time
from collections.abc import Iterable
from types import CodeType
from typing import Any, NamedTuple

from .._version import Variables, loaded_variables
from .constants import is_plain
from .files import File, Folder
from .initializer import Initializer
from .machines import VERSION
from .modules import Module, imports_of, version_of
from .variables import digests_of

# A look that has taken one second is repeated after this many.
_LOOK_PAUSE = 100
# Each `map` starts with a look, unless one takes longer than these seconds.
_MAP_LOOK_MAX = 0.01
# A person's edit is never that fast, and a loop of small calls stays cheap.
_FILES_PAUSE_MAX = 0.02


class Snapshot(NamedTuple):
    files: list[File]
    """The description comes first."""
    parts: dict[str, str]
    """The hash of each thing on which results depend, by its name in a message."""
    digest: str


class Program:
    """Follows the imports and reloads of this process."""

    def __init__(self, folder: Folder, initializer: Initializer | None, resumes: bool) -> None:
        self._folder = folder
        self._resumes = resumes
        self._initializer = initializer
        self._generation = 0
        self._modules: dict[str, Module] = {}
        self._others: set[str] = {"__main__", "__mp_main__"}
        self._imported: set[str] = set()
        """The names in the import statements of the calls and of the modules."""
        self._codes: set[CodeType] = set()
        self._variables: dict[str, dict[str, str]] = {}
        self._own_bindings = self._other_bindings = _Bindings([])
        self._edits = 0
        self._files_due = self._variables_due = -math.inf
        self._state: object = None
        self._description: dict[str, Any] = {}

    def snapshot(self, codes: set[CodeType], position: int | None) -> Snapshot:
        """Takes the code within a call, and its position in a `map`, whose calls see no edit."""
        has_changed = not position and self._notice_changes(starts_map=position == 0)
        for code in (codes | self._initializer.codes if self._initializer else codes) - self._codes:
            self._codes.add(code)
            self._imported.update(imports_of(code))

        if has_changed or self._present_state() != self._state:
            self._read_new()
            self._describe()
            self._state = self._present_state()
        return self._snapshot

    def _present_state(self) -> object:
        return len(sys.modules), len(self._imported), os.getcwd(), *sys.path

    def _notice_changes(self, starts_map: bool) -> bool:
        now = time.monotonic() + (_MAP_LOOK_MAX * _LOOK_PAUSE if starts_map else 0)
        is_rebound = not self._own_bindings.are_kept()
        is_new = (is_rebound or now > self._files_due) and self._forget_replaced()
        if self._initializer and self._initializer.follow_changes():
            is_new = True
        self._generation += is_new

        is_due = is_new or is_rebound or now > self._variables_due
        return (is_due and self._read_variables()) or is_new or is_rebound

    def _forget_replaced(self) -> bool:
        """Returns whether any module is reloaded, or its file has changed."""
        start = time.monotonic()
        replaced = [name for name, module in self._modules.items() if not module.is_current()]
        has_changed = bool(replaced) or self._count_edits() != self._edits
        has_changed |= not self._other_bindings.are_kept()
        for name in replaced:
            del self._modules[name]

        self._files_due = min(_end_of_pause(start), time.monotonic() + _FILES_PAUSE_MAX)
        return has_changed

    def _count_edits(self) -> int:
        return sum(module.edits for module in self._modules.values())

    def _read_variables(self) -> bool:
        """Returns whether any has changed."""
        start = time.monotonic()
        before = self._variables
        self._variables = {name: digests_of(loaded_variables(name)) for name in self._modules}
        self._variables_due = _end_of_pause(start)
        return self._variables != before

    def _read_new(self) -> None:
        seen = self._modules.keys() | self._others
        while names := (sys.modules.copy().keys() | self._imported) - seen:
            seen |= names
            for name in names:
                if module := Module.find(name):
                    self._modules[name] = module
                    self._imported |= module.imports
                elif name in sys.modules:
                    self._others.add(name)

        if self._modules.keys() != self._variables.keys():
            self._read_variables()
        self._edits = self._count_edits()
        self._own_bindings = _Bindings(_watched(self._modules.values()))
        self._other_bindings = _Bindings((loaded_variables(it), "__spec__") for it in self._others)

    def _describe(self) -> None:
        modules = {
            name: [it.path, it.text, it.pickled_constants()] for name, it in self._modules.items()
        }
        packages = sorted(it for it in self._others - sys.stdlib_module_names if "." not in it)
        paths = (os.path.abspath(it) for it in sys.path)
        description = {
            "folder": os.getcwd(),
            "generation": self._generation,
            "initializer": self._initializer and self._initializer.layouts,
            "modules": modules,
            "path": list(paths),
            "python": sys.executable,
            "resumes": self._resumes,
            "variables": self._variables,
            "versions": {name: version for name in packages if (version := version_of(name))},
        }
        if description == self._description:
            return

        file = self._folder.store(memoryview(json.dumps(description, sort_keys=True).encode()))
        files = [file, *(self._initializer.files if self._initializer else [])]
        parts = self._parts()
        self._snapshot = Snapshot(files, parts, _hash(sorted(parts.items())))
        self._description = description

    def _parts(self) -> dict[str, str]:
        parts = {"the version of Python or Althing": VERSION, "the working folder": os.getcwd()}
        if self._initializer:
            parts["the initializer"] = self._initializer.digest
        for name, module in self._modules.items():
            parts[f"the text of `{name}`"] = _hash([module.path, module.text])
            parts |= {f"`{name}.{key}`": it for key, it in self._variables[name].items()}
        return parts


class _Bindings:
    """Tells fast whether some names still have the same objects, and these the same items."""

    def __init__(self, places: Iterable[tuple[Variables, str]]) -> None:
        listed = list(places)
        self._scopes = [scope for scope, _ in listed]
        self._names = [name for _, name in listed]
        self._values = list(map(dict.get, self._scopes, self._names, strict=True))
        containers = (it for it in self._values if type(it) in (dict, list, set, tuple))
        self._containers = list(filter(is_plain, containers))
        self._contents = pickle.dumps(self._containers)

    def are_kept(self) -> bool:
        values = map(dict.get, self._scopes, self._names, strict=True)
        if not all(map(operator.is_, values, self._values, strict=True)):
            return False
        try:
            return not self._containers or pickle.dumps(self._containers) == self._contents
        except Exception:
            return False


def _watched(modules: Iterable[Module]) -> Iterable[tuple[Variables, str]]:
    """A reload replaces `__spec__`."""
    for module in modules:
        variables = loaded_variables(module.name)
        yield sys.modules, module.name
        yield from ((variables, it) for it in ["__spec__", *module.constants])


def _end_of_pause(start: float) -> float:
    now = time.monotonic()
    return now + (now - start) * _LOOK_PAUSE


def _hash(value: object) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()[:16]

"""Gives a worker's process the modules, the path and the folder of the submitter's program."""

import json
import linecache
import os
import pickle
import sys
from base64 import b64decode
from collections.abc import Iterator, Sequence
from contextlib import suppress
from importlib import invalidate_caches
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

from .._version import loaded_variables
from .constants import assign
from .modules import version_of
from .parcels import Layout
from .variables import differing, digests_of

_NAMED_VARIABLES_MAX = 5


class Importer(MetaPathFinder):
    """Comes before all other finders. A module's data files are still those of this machine."""

    def __init__(self) -> None:
        self.initializer: list[Layout] | None = None
        self.resumes = False
        self._file = ""
        self._generation: int | None = None
        self._home = self._working_folder = os.getcwd()
        self.modules: dict[str, list[Any]] = {}
        self._packages: set[str] = set()
        self._served: dict[str, list[Any]] = {}
        self._variables: dict[str, dict[str, str]] = {}
        """What each served module has had when it was first compared."""
        self._unchecked_variables: dict[str, dict[str, str]] = {}
        self._unchecked_versions: dict[str, str] = {}
        self._module_count = 0
        self._preloaded = set(sys.modules)
        self._own_path = sys.path.copy()
        sys.meta_path.insert(0, self)

    def use(self, folder: Path, file: str) -> bool:
        """Changes to the program that this file describes. Only a new process can run every one."""
        if file != self._file:
            program = json.loads((folder / file).read_bytes())
            if not self._can_run(program):
                return False
            self._load(program)
            self._file = file
        with suppress(OSError):
            os.chdir(self._working_folder)
        return True

    def _can_run(self, program: dict[str, Any]) -> bool:
        loaded = (program["modules"].keys() & sys.modules.keys()) - self._preloaded
        has_texts = all(self._served.get(it, [])[1:] == program["modules"][it][1:] for it in loaded)
        return self._generation is None or (self._generation == program["generation"] and has_texts)

    def _load(self, program: dict[str, Any]) -> None:
        self.initializer = program["initializer"]
        self.resumes = program["resumes"]
        self._generation = program["generation"]
        self.modules = program["modules"]
        self._packages = {
            name.rsplit(".", cuts)[0]
            for name in self.modules
            for cuts in range(1, name.count(".") + 1)
        }
        self._unchecked_variables = program["variables"]
        self._unchecked_versions = program["versions"]
        self._module_count = 0
        self._working_folder = (
            program["folder"] if os.access(program["folder"], os.X_OK) else self._home
        )
        # Another installation of Python keeps its own libraries.
        is_same = program["python"] == sys.executable
        paths = program["path"] + self._own_path if is_same else self._own_path + program["path"]
        sys.path[:] = dict.fromkeys(paths)
        invalidate_caches()

    def new_differences(self) -> list[str]:
        """Names each loaded library or module that differs from the submitter's, once."""
        if len(sys.modules) == self._module_count:
            return []
        self._module_count = len(sys.modules)
        return [*self._other_versions(), *self._other_variables()]

    def _other_versions(self) -> Iterator[str]:
        for name in list(self._unchecked_versions):
            if (own := version_of(name)) and own != (wanted := self._unchecked_versions.pop(name)):
                yield f"{os.uname().nodename} has {name} {own}, and the submitter {wanted}"

    def _other_variables(self) -> Iterator[str]:
        for module in self._unchecked_variables.keys() & self._served.keys() & sys.modules.keys():
            if module not in self._variables:
                self._variables[module] = digests_of(loaded_variables(module))
            if names := differing(self._unchecked_variables.pop(module), self._variables[module]):
                listed = ", ".join(f"`{module}.{name}`" for name in names[:_NAMED_VARIABLES_MAX])
                yield f"{listed} on {os.uname().nodename} is not as in the submitter"

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name not in self.modules and name not in self._packages:
            return None
        others = (it.find_spec(name, path) for it in sys.meta_path if it is not self)
        own = next(filter(None, others), None)
        if name not in self.modules:
            return own or ModuleSpec(name, None, is_package=True)
        file, text, constants = self._served[name] = self.modules[name]
        if own and own.origin and Path(own.origin).name == Path(file).name:
            file = own.origin
        loader = _Loader(name, file, text, constants)
        # The stubs still ask for `load_module`, which Python has removed.
        return spec_from_file_location(name, file, loader=loader)  # type: ignore[arg-type]


class _Loader(SourceFileLoader):
    def __init__(self, name: str, file: str, text: str, constants: dict[str, str]) -> None:
        super().__init__(name, file)
        self._text = text
        self._constants = constants

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        for name, pickled in self._constants.items():
            assign(vars(module), name, pickle.loads(b64decode(pickled)))

    def get_code(self, fullname: str) -> CodeType:
        linecache.cache[self.path] = (0, None, self._text.splitlines(keepends=True), self.path)
        return compile(self._text, self.path, "exec", dont_inherit=True)

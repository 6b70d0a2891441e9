"""The modules of the submitter that are not installed."""

import ast
import dis
import os
import pickle
import sys
import tokenize
import warnings
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import CodeType

from .._base import log
from .._imports import file_of, imported_by
from .._version import loaded_variables
from .constants import constants_in, is_plain
from .ownership import is_own

# A later executor must not take a newer file for what this process has loaded.
_recorded: dict[str, "Module"] = {}


class Module:
    """The text of one load of a module, or of a module that only calls import."""

    def __init__(self, name: str, path: Path) -> None:
        self.name = name
        self.path = str(path)
        self.edits = 0
        """How often its file has changed without a reload."""
        self._modified = _modified(self.path)
        self._spec = loaded_variables(name).get("__spec__")
        self._known_autoreloads = (None, self._modified, _autoreloaded(name))

        with tokenize.open(path) as file, warnings.catch_warnings(action="ignore"):
            self.text = file.read()
            tree = ast.parse(self.text)
        package = name if path.stem == "__init__" else name.rpartition(".")[0]
        self.imports = set(imported_by(tree, package))
        self._constants = constants_in(tree, package)

    @classmethod
    def find(cls, name: str) -> "Module | None":
        # The import itself reports a missing or broken module.
        with suppress(ImportError, OSError, SyntaxError, ValueError):
            variables = loaded_variables(name)
            if name not in sys.modules:
                variables = {"__name__": name, "__file__": str(file_of(name))}
            path = Path(str(variables.get("__file__"))).absolute()
            is_source = path.suffix == ".py" and variables.get("__name__") == name
            if is_source and is_own(variables):
                known = _recorded.get(name)
                if not (known and known.path == str(path) and known.is_current()):
                    _recorded[name] = cls(name, path)
                return _recorded[name]
        return None

    def is_current(self) -> bool:
        """Returns whether this process would still run this text."""
        is_reloaded = loaded_variables(self.name).get("__spec__") is not self._spec
        if is_reloaded or _autoreloaded(self.name) not in self._known_autoreloads:
            return False
        if (modified := _modified(self.path)) == self._modified:
            return True
        if self.name not in sys.modules:
            return False

        if not self.edits:
            message = "the file of `%s` has changed; calls run the loaded text until a reload"
            log.warning(message, self.name)
        self._modified = modified
        self.edits += 1
        return True

    @property
    def constants(self) -> list[str]:
        return [name for name in self._constants if self._has_constant(name, frozenset())]

    def pickled_constants(self) -> dict[str, str]:
        variables = loaded_variables(self.name)
        values = ((name, variables[name]) for name in self.constants if name in variables)
        return {name: b64encode(pickle.dumps(it)).decode() for name, it in values if is_plain(it)}

    def _has_constant(self, name: str, importers: frozenset[str]) -> bool:
        if name not in self._constants or self.name in importers:
            return False
        return all(
            module in _recorded and _recorded[module]._has_constant(source, importers | {self.name})
            for module, source in self._constants[name]
        )


def imports_of(code: CodeType) -> Iterator[str]:
    """Yields each name that can be a module which `code` imports, also those of its packages."""
    parts: list[str] = []
    for instruction in dis.get_instructions(code):
        if instruction.opname == "IMPORT_NAME":
            parts = instruction.argval.split(".")
            yield from (".".join(parts[: index + 1]) for index in range(len(parts)))
        elif instruction.opname == "IMPORT_FROM":
            yield ".".join([*parts, instruction.argval])


def version_of(package: str) -> str | None:
    """Returns the version of a package, if it is loaded and tells one."""
    version = loaded_variables(package).get("__version__")
    return version if isinstance(version, str) and not package.startswith("_") else None


def _modified(path: str) -> float:
    with suppress(OSError):
        return os.stat(path).st_mtime
    return 0


def _autoreloaded(module: str) -> float | None:
    """Returns the time of the file that IPython has last taken. It can patch without a reload."""
    if "IPython.extensions.autoreload" not in sys.modules:
        return None
    with suppress(AttributeError, KeyError):
        magics = sys.modules["IPython"].get_ipython().magics_manager.registry["AutoreloadMagics"]
        return float(magics._reloader.modules_mtimes[module])
    return None

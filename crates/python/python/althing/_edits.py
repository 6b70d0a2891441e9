"""Notices that a worker's files were edited after it loaded them.

Python can reach code in ways that no reading of a function finds, so every loaded module of the
program counts here. Only the files of this machine are compared, because settings can differ.
"""

import ast
import re
import sys
import threading
import warnings
from collections import Counter
from contextlib import suppress
from pathlib import Path

from ._version import is_of_program, loaded_variables


class Edits:
    """The text of the program's modules, as this process first saw it."""

    def __init__(self) -> None:
        self._texts: dict[Path, bytes] = {}
        # The version of a function covers its script, whose other lines often change between runs.
        self._script = Path(str(loaded_variables("__main__").get("__file__"))).absolute()
        self._seen: set[str] = set()
        self._module_count = 0
        self._verdict: tuple[float, Path | None] = (0, None)
        self._lock = threading.Lock()

    def watch_loaded(self) -> None:
        """Reads the modules that were imported since the last call."""
        if len(sys.modules) == self._module_count:
            return
        with self._lock:
            self._module_count = len(sys.modules)
            for name in set(sys.modules.copy()) - self._seen:
                self._seen.add(name)
                variables = loaded_variables(name)
                path = Path(str(variables.get("__file__"))).absolute()
                if path.suffix == ".py" and is_of_program(variables, "__main__"):
                    with suppress(OSError):
                        self._texts[path] = path.read_bytes()

    def before(self, moment: float) -> Path | None:
        """Returns a file of which a process that started at `moment` has other code."""
        with self._lock:
            if self._verdict[0] != moment:
                edited = (
                    path
                    for path in self._texts.keys() - {self._script}
                    if self._is_edited(path, moment)
                )
                self._verdict = (moment, next(edited, None))
            return self._verdict[1]

    def _is_edited(self, path: Path, moment: float) -> bool:
        with suppress(OSError, SyntaxError, ValueError):
            text = path.read_bytes()
            if text != self._texts[path] and path.stat().st_ctime <= moment:
                words = Counter(re.findall(rb"\w+", b" ".join(self._texts.values())))
                return _effective(text, words) != _effective(self._texts[path], words)
        return False


def _effective(text: bytes, words: Counter[bytes]) -> list[str]:
    """Describes a module without its comments, and without functions that no module mentions."""
    with warnings.catch_warnings(action="ignore"):
        statements = ast.parse(text).body
    return [
        ast.dump(node)
        for node in statements
        if not isinstance(node, ast.FunctionDef)
        or node.decorator_list
        or words[node.name.encode()] > 1
    ]

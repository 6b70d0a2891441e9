"""Tells the modules that a user has written from those that are installed."""

import os
from functools import cache
from pathlib import Path

from .._version import Variables, is_of_program

_STANDARD_FOLDER = Path(os.__file__).parent


def is_own(variables: Variables) -> bool:
    """Takes the variables of a module, of which `__name__` and `__file__` count."""
    if not (variables.get("__file__") and is_of_program(variables, "__main__")):
        return False
    name = str(variables.get("__name__"))
    path = Path(variables["__file__"]).absolute()
    # Python does not list the module with its build settings as a standard one.
    return path.parent != _STANDARD_FOLDER and not _is_installed(name, path)


def _is_installed(module: str, path: Path) -> bool:
    """Returns whether `pip install --target` has put it outside of `site-packages`."""
    root = path
    for _ in range(module.count(".") + (path.stem == "__init__")):
        root = root.parent
    return root.name in _installed_in(root.parent)


@cache
def _installed_in(folder: Path) -> set[str]:
    lines = (line for it in folder.glob("*.dist-info/RECORD") for line in it.read_text().split())
    return {line.partition(",")[0].partition("/")[0] for line in lines}

"""Tells the modules that a user has written from those that are installed."""

from functools import cache
from pathlib import Path

from .._version import Variables, is_of_program


def is_own(variables: Variables) -> bool:
    """Takes the variables of a module, of which `__name__` and `__file__` count."""
    if not (variables.get("__file__") and is_of_program(variables, "__main__")):
        return False
    return not _is_installed(str(variables.get("__name__")), Path(variables["__file__"]).absolute())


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

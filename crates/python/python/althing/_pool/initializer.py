"""The function that each process calls before its first call.

Each pickle of a script's function has a copy of the variables that it uses. So the calls get those
of the initializer in place of their own, and a change of one starts new processes.
"""

import hashlib
from collections.abc import Collection
from functools import partial
from importlib import import_module
from types import CodeType, FunctionType
from typing import Any

from .._callables import finished, require_plain
from .._carrier import Function
from .._version import Variables, loaded_variables
from . import parcels
from .files import File, Folder
from .fingerprint import fingerprint
from .parcels import Layout, Packer, ValuePickler, unpack


class Initializer:
    """The submitter's side."""

    def __init__(self, folder: Folder, function: Function, args: tuple[Any, ...]) -> None:
        self._folder = folder
        self._function = function
        self._args = args
        self._packed_args: Packer | None = None
        self._fingerprints = [b"", b""]

    def follow_changes(self) -> bool:
        """Packs it again if a variable that it uses has changed. Returns whether one has."""
        self._function = _latest(self._function)
        present = fingerprint(self._function)
        if present == self._fingerprints[0]:
            return False

        if not self._packed_args:
            require_plain(self._function)
            arguments = Packer(self._folder, ValuePickler)
            arguments.add([self._args])
            self._fingerprints[1] = fingerprint(self._args)
            self._packed_args = arguments
        function = Packer(self._folder, ValuePickler)
        function.add([self._function])
        add_scopes(function)

        packers = [function, self._packed_args]
        self._fingerprints[0] = present
        self.digest = hashlib.sha256(b"".join(self._fingerprints)).hexdigest()
        self.layouts: list[Layout] = [it.parcel.layout for it in packers]
        self.files: list[File] = [file for it in packers for file in it.parcel.files]
        self.codes: set[CodeType] = {code for it in packers for code in it.pickler.codes}
        return True


class Initialized:
    """What the initializer has left in this process."""

    def __init__(self, layouts: list[Layout], folder: Folder) -> None:
        (function, scopes), (args,) = (unpack(layout, folder) for layout in layouts)
        self.classes = dict(parcels.CLASS_BY_ID)
        self._scopes = {scope.get("__name__"): scope for scope in scopes}
        self._function = function
        self._args = args

    def run(self, modules: Collection[str]) -> None:
        """`modules` are those of the program."""
        try:
            finished(self._function(*self._args))
        except BaseException as error:
            error.add_note("The initializer has failed, so the call has not started.")
            raise

        # A function from before a reload has travelled with a copy of its module's variables.
        for name, scope in self._scopes.items():
            if name in modules:
                own = {key: it for key, it in scope.items() if not key.startswith("__")}
                vars(import_module(name)).update(own)

    def share_with(self, scopes: list[Variables]) -> None:
        for scope in scopes:
            scope.update(self._scopes.get(scope.get("__name__"), {}))


def add_scopes(packer: Packer) -> None:
    """Adds the variables of the functions that travel with their code, as the last value."""
    packer.add([list(packer.pickler.globals_ref.values())])


def _latest(function: Function) -> Function:
    """Returns the function that a reload has put in the place of this one."""
    if type(function) is partial:
        return partial(_latest(function.func), *function.args, **function.keywords)
    if type(function) is not FunctionType or function.__module__ == "__main__":
        return function

    latest = loaded_variables(function.__module__).get(function.__qualname__)
    is_successor = type(latest) is FunctionType and latest.__qualname__ == function.__qualname__
    return latest if latest and is_successor else function

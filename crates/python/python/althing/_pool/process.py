"""A process that runs pickled calls, one at a time, until the socket at its input is closed."""

import faulthandler
import json
import os
import socket
import struct
import sys
import traceback
from contextlib import nullcontext, suppress
from itertools import chain
from pathlib import Path
from types import ModuleType
from typing import Any

from .. import _althing
from .._base import describe, printable
from .._callables import finished
from ..worker._process import end_forked_child
from . import parcels
from .files import Folder
from .importer import Importer
from .initializer import Initialized
from .parcels import Layout, Packer, Parcel, ResultPickler, unpack
from .sources import Recorder

# The lengths of the JSON and of a payload, which is empty here.
_HEADER = struct.Struct(">II")
_FAILURE_CHARACTERS_MAX = 2000
_TRACEBACK_CHARACTERS_MAX = 50_000


def main() -> None:
    runner = Runner(Folder(Path(sys.argv[1])))
    _althing.Mark(int(sys.argv[2])).end_with_parent()
    del sys.argv[1:]
    # The names of this module are not those of the submitter's script.
    sys.modules["__main__"] = ModuleType("__main__")
    faulthandler.enable()
    link = socket.socket(fileno=os.dup(0))
    with open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)
    with suppress(ConnectionError), link, link.makefile("rb") as calls:
        while header := calls.read(_HEADER.size):
            call = json.loads(calls.read(_HEADER.unpack(header)[0]).decode())
            outcome = json.dumps(runner.answer(call)).encode()
            with suppress(Exception):
                sys.stdout.flush()
            link.sendall(_HEADER.pack(len(outcome), 0) + outcome)


class Runner:
    def __init__(self, folder: Folder) -> None:
        self._folder = folder
        self._importer = Importer()
        self._initialized: Initialized | None = None
        self._recorder: Recorder | None = None
        self._differences: list[str] = []
        self._process = os.getpid()

    def answer(self, call: dict[str, Any]) -> dict[str, Any] | None:
        """Returns `None` if the call needs a new process."""
        try:
            if not self._importer.use(self._folder.path, call["program"]):
                return None
            if self._importer.resumes and not self._recorder:
                self._recorder = Recorder()
            function, names, *values = self._unpack(call)
        except BaseException as error:
            return self._failure(error, is_lacking=isinstance(error, Exception))
        count = len(values) - len(names)
        try:
            try:
                result = function(*values[:count], **dict(zip(names, values[count:], strict=True)))
            finally:
                if os.getpid() != self._process:
                    end_forked_child()
        except BaseException as error:
            return self._failure(error)
        try:
            return self._outcome(self._pack(finished(result)))
        except BaseException as error:
            error.add_note("The call has ended, but its result cannot be sent.")
            return self._failure(error)

    def _unpack(self, call: dict[str, Any]) -> list[Any]:
        # cloudpickle would reuse a class, with what an earlier call has stored in it.
        parcels.CLASS_BY_ID.clear()
        if initializer := self._importer.initializer:
            self._initialized = self._initialized or self._initialize(initializer)
            parcels.CLASS_BY_ID.update(self._initialized.classes)

        try:
            layouts = unpack(call["needs"], self._folder)[0] if "needs" in call else []
            needed = [unpack(it, self._folder) for it in layouts]
            parcels.needed_results += [result for result, *_ in needed]
            values = unpack(call, self._folder)
        finally:
            parcels.needed_results.clear()

        if self._initialized:
            scattered = [scopes for _, *rest in needed for scopes in rest]
            self._initialized.share_with([*chain(values.pop(), *scattered)])
        # The call can change the variables of a module.
        self._differences += self._importer.new_differences()
        return values

    def _initialize(self, layouts: list[Layout]) -> Initialized:
        initialized = Initialized(layouts, self._folder)
        self._differences += self._importer.new_differences()
        with self._recorder.initializing() if self._recorder else nullcontext():
            initialized.run(self._importer.modules)
        return initialized

    def _pack(self, value: object) -> Parcel:
        return Packer(self._folder, ResultPickler).add([value])

    def _failure(self, error: BaseException, is_lacking: bool = False) -> dict[str, Any]:
        inner = error.__traceback__ and error.__traceback__.tb_next
        text = "".join(traceback.format_exception(type(error), error, inner))
        try:
            parcel = self._pack(error)
        except Exception:
            parcel = self._pack(None)
        text = printable(text[-_TRACEBACK_CHARACTERS_MAX:]).rstrip()
        parcel.layout["traceback"] = f"on {os.uname().nodename}\n{text}"
        failure = describe(error)[:_FAILURE_CHARACTERS_MAX]
        return self._outcome(parcel) | {"failure": failure, "is_lacking": is_lacking}

    def _outcome(self, parcel: Parcel) -> dict[str, Any]:
        if differences := self._differences + self._importer.new_differences():
            parcel.layout["differences"] = differences
            self._differences = []
        if self._recorder and self._recorder.sources:
            parcel.layout["sources"] = self._recorder.sources.copy()
        files = [it.path.name for it in parcel.files]
        return {"parcel": {"text": json.dumps(parcel.layout), "files": files}, "is_lacking": False}


if __name__ == "__main__":
    main()

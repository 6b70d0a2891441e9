"""Records the files from which a process has its state, so that no kept result outlives them.

Those are the program's own code, and what its imports and the initializer read.
"""

import hashlib
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from importlib.util import source_from_cache
from stat import S_ISREG
from types import FrameType
from typing import Any

from .ownership import is_own

Sources = dict[str, str]
"""A hash for each path."""

# Each result has the list.
_DATA_FILES_MAX = 100
# Above it, the size and the time stand for the contents.
_HASHED_BYTES_MAX = 256 << 20
_SYSTEM_FOLDERS = ("/dev/", "/proc/", "/sys/")
_INSTALLED_FOLDERS = frozenset(["site-packages", "dist-packages"])


class Recorder:
    """Python tells it of each `open`, until the process ends."""

    def __init__(self) -> None:
        self.sources: Sources = {}
        self._is_initializing = False
        self._is_hashing = False

        # Python calls a function much faster than a method, and has many other events.
        def hook(event: str, arguments: tuple[Any, ...]) -> None:
            if event == "open" and not self._is_hashing:
                self._note_open(*arguments)

        sys.addaudithook(hook)

    @contextmanager
    def initializing(self) -> Iterator[None]:
        self._is_initializing = True
        try:
            yield
        finally:
            self._is_initializing = False

    def _note_open(self, file: Any, _mode: object, flags: int) -> None:
        if isinstance(file, int) or flags & (os.O_WRONLY | os.O_RDWR):
            return
        self._is_hashing = True
        try:
            with suppress(OSError, ValueError):
                self._note_read(os.path.abspath(os.fsdecode(file)), sys._getframe(2))
        finally:
            self._is_hashing = False

    def _note_read(self, path: str, frame: FrameType) -> None:
        if path.startswith(_SYSTEM_FOLDERS) or _INSTALLED_FOLDERS & {*path.split(os.sep)}:
            return

        if loader := _loader_in(frame):
            path = source_from_cache(path) if path.endswith(".pyc") else path
            counts = is_own({"__name__": loader.name, "__file__": path})
        else:
            is_loading = self._is_initializing or _is_importing(frame)
            counts = is_loading and len(self.sources) < _DATA_FILES_MAX

        if counts and path not in self.sources:
            self.sources[path] = _digest(path)


def first_changed(sources: Sources) -> str | None:
    """Returns a file that has other contents now. One that this machine lacks does not count."""
    for path, digest in sources.items():
        with suppress(OSError):
            if _digest(path) != digest:
                return path
    return None


def _loader_in(frame: FrameType) -> Any:
    """Returns the loader of a module, if `frame` is the one in which that reads its code."""
    is_loader = frame.f_code.co_name == "get_data" and "importlib" in frame.f_code.co_filename
    return frame.f_locals["self"] if is_loader else None


def _is_importing(frame: FrameType | None) -> bool:
    """Returns whether the innermost module whose import runs is one of the program."""
    while frame and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    if frame is None or frame.f_globals.get("__name__") == "__main__":
        return False
    return is_own(frame.f_globals)


def _digest(path: str) -> str:
    status = os.stat(path)
    if not S_ISREG(status.st_mode):
        raise OSError("a pipe can be read only once")
    if status.st_size > _HASHED_BYTES_MAX:
        return f"{status.st_size}.{status.st_mtime_ns}"
    return _hash_contents(path, status.st_size, status.st_ctime_ns)


@lru_cache(1000)
def _hash_contents(path: str, *_version: int) -> str:
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()[:16]

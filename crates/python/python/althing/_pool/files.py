"""The files in which large values travel."""

import mmap
import os
import threading
import weakref
from contextlib import suppress
from pathlib import Path

_CHUNK_BYTES = 256 << 10
_SAMPLES = 1024
# The number of files that a value is compared with, if its samples match theirs.
_CANDIDATES_MAX = 4


class File:
    """A file that never changes. With `is_owned`, it ends with this object, on all machines."""

    def __init__(self, path: Path, is_owned: bool) -> None:
        self.path = path
        if is_owned:
            weakref.finalize(self, _remove, path, os.getpid()).atexit = False

    def has(self, content: memoryview) -> bool:
        """Compares it with content of its size, which is faster than any hash of that."""
        chunk = bytearray(_CHUNK_BYTES)
        with suppress(OSError), self.path.open("rb") as file:
            for start in range(0, len(content), _CHUNK_BYTES):
                del chunk[file.readinto(chunk) :]
                if chunk != content[start : start + _CHUNK_BYTES]:
                    return False
            return True
        return False


class Folder:
    """The files of one run, as a worker's process sees them."""

    # Each mapping holds a descriptor.
    _MAPPED_MAX = 64

    def __init__(self, path: Path) -> None:
        self.path = path

    def store(self, content: memoryview) -> File:
        return File(self._write(content), is_owned=False)

    def buffers(self, names: list[str]) -> list[mmap.mmap | bytearray]:
        """Returns writable contents. Processes share the memory of a mapping until they write."""
        buffers: list[mmap.mmap | bytearray] = []
        for name in names:
            with (self.path / name).open("rb") as file:
                if len(buffers) < self._MAPPED_MAX:
                    buffers.append(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))
                else:
                    buffers.append(bytearray(os.fstat(file.fileno()).st_size))
                    file.readinto(buffers[-1])
        return buffers

    def _write(self, content: memoryview) -> Path:
        path = self.path / os.urandom(16).hex()
        try:
            path.write_bytes(content)
        except OSError as error:
            _remove(path, os.getpid())
            error.add_note(f"Large values pass through {self.path}. TMPDIR chooses that folder.")
            raise
        return path


class OwnFolder(Folder):
    """The submitter's files. Equal content gets the same file, and so travels once."""

    # A program can keep any number of results.
    _MAPPED_MAX = 0

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self._by_sample: weakref.WeakValueDictionary[tuple[int, int, int], File] = (
            weakref.WeakValueDictionary()
        )
        self._spare: dict[Path, File] = {}
        self._lock = threading.Lock()

    def store(self, content: memoryview) -> File:
        size = len(content)
        # An odd step meets every byte of a number.
        sample = hash(content[:: size // _SAMPLES | 1].tobytes())
        with self._lock:
            for position in range(_CANDIDATES_MAX):
                file = self._by_sample.get((size, sample, position))
                if not file or file.has(content):
                    break
                file = None
            if not file:
                file = File(self._write(content), is_owned=True)
                # Only an array takes a weak reference.
                with suppress(TypeError):
                    weakref.finalize(content.obj, self._spare.pop, file.path, None).atexit = False
            self._by_sample[size, sample, position] = file
        return file

    def keep_for_next_call(self, files: list[File]) -> None:
        """Keeps the files of the latest call that has any, while the program has their arrays."""
        if files:
            self._spare.clear()
            self._spare.update((file.path, file) for file in files)


def _remove(path: Path, owner: int) -> None:
    if os.getpid() == owner:
        with suppress(OSError):
            path.unlink()

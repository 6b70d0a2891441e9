"""Sharing a file or folder among many machines."""

import itertools
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self

from . import _althing
from ._base import Session, log
from ._callables import finished
from ._pool.machines import address
from .errors import Aborted, Busy, InvalidInput
from .records import Duration, Progress

type OnProgress = Callable[[Progress], object] | None
type Location = str | os.PathLike[str]

PROGRESS_INTERVAL = 0.2


class Placing(NamedTuple):
    """The name of a copy, and what it may replace."""

    local_name: str | None
    replace: bool
    allow_empty: bool


class ShareBase:
    """A name for a file or folder, and the addresses of this machine."""

    def __init__(
        self, session: Session, name: str, listen: str | None, advertise: str | None
    ) -> None:
        self.name = name
        self._session = session
        usual = address()
        self._native = _althing.Share(
            session.connection, name, listen or usual[0], advertise or usual[1]
        )

    def _start_serve(
        self, path: Location, versioned: bool, exclude: str | Iterable[str], follow_links: bool
    ) -> _althing.Call[_althing.Peer]:
        patterns = [exclude] if isinstance(exclude, str) else list(exclude)
        return self._native.serve(_absolute(path), versioned, patterns, follow_links)

    def _start_fetches(
        self, folder: Location, placing: Placing, digest: str | None, wait: Duration
    ) -> Iterator[_althing.Call[_althing.Peer]]:
        """Starts a fetch, and another one whenever somebody else was filling the copy."""
        folder = _absolute(folder)
        for attempt in itertools.count():
            if attempt == 5:
                log.warning("another fetch of `%s` into %s is running; waiting", self.name, folder)
            yield self._native.fetch(folder, placing, digest, wait, min(attempt / 10, 2))

    def __repr__(self) -> str:
        return f"<Share {self.name!r}>"


class PeerBase:
    """A whole copy on this machine."""

    path: Path
    """The file or folder."""
    digest: str
    """Names the content: the SHA-256 of the list of files and pieces, in hexadecimal."""
    files: int
    """The number of regular files."""
    bytes: int
    """Their size."""
    outdated: bool
    """Whether the source has said that its files have changed since it has shared them."""

    def __init__(self, native: _althing.Peer, session: Session) -> None:
        self._native = native
        self._session = session
        session.peers.add(native)
        # The client can close between the peer's start and this point.
        if session.is_closed:
            self._start_close()
            raise Aborted("the client is closed (connect again)")

    def progress(self) -> Progress:
        """Returns what this peer has done so far. It sends no request."""
        return self._native.progress()

    def _advance(self, copy: tuple[Path, str, int, int, bool] | None, progress: OnProgress) -> bool:
        """Reports the progress, and returns whether the copy is whole."""
        if copy:
            self.path, self.digest, self.files, self.bytes, self.outdated = copy
        if progress:
            finished(progress(self.progress()))
        return copy is not None

    def _start_close(self) -> _althing.Call[object]:
        self._session.peers.discard(self._native)
        return self._native.close()


class Share(ShareBase):
    """A named file or folder. Every machine that fetches it also serves it."""

    def serve(
        self,
        path: Location,
        *,
        versioned: bool = False,
        exclude: str | Iterable[str] = (),
        follow_links: bool = False,
        progress: OnProgress = None,
    ) -> "Peer":
        """Makes `path` the content of this name, and returns when others can fetch it.

        Args:
            path: A file or folder.
            versioned: The name is `NAME/DIGEST`, with `Peer.digest`. It never gets other content.
            exclude: What to leave out, as lines of a `.gitignore` in the folder.
            follow_links: Each link stands for what it leads to, also outside of the folder.
            progress: A plain function. It is called five times a second, and at the end.
        """
        start = self._start_serve(path, versioned, exclude, follow_links)
        return self._complete(start, progress)

    def fetch(
        self,
        folder: Location,
        *,
        local_name: str | None = None,
        replace: bool = False,
        allow_empty: bool = False,
        digest: str | None = None,
        wait: Duration = 60,
        progress: OnProgress = None,
    ) -> "Peer":
        """Returns when the content is in `folder`. It appears there whole, or not at all.

        A fetch that has stopped continues with the pieces that it has. One that another process
        runs for the same folder is waited for.

        Args:
            folder: The copy is in it.
            local_name: The name of the copy, as `--as`. The default is the source's name for it.
            replace: An earlier copy of this share is replaced, or whatever has `local_name`.
            allow_empty: A version without data replaces a copy too.
            digest: Only the version with this `Peer.digest` is taken.
            wait: The time without a new piece after which the fetch raises `Unreachable`.
            progress: A plain function. It is called five times a second, and at the end.
        """
        placing = Placing(local_name, replace, allow_empty)
        fetches = self._start_fetches(folder, placing, digest, wait)
        while True:
            with suppress(Busy):
                return self._complete(next(fetches), progress)

    def delete(self) -> None:
        """Removes the name from the engine. A source that still runs writes it again."""
        self._native.delete().wait()

    def _complete(self, start: _althing.Call[_althing.Peer], progress: OnProgress) -> "Peer":
        peer = Peer(start.wait(), self._session)
        try:
            while not peer._advance(peer._native.complete(PROGRESS_INTERVAL).wait(), progress):
                pass
        except BaseException:
            peer._start_close()
            raise
        return peer


class Peer(PeerBase):
    """A whole copy, which this process serves until the peer or its client is closed."""

    def unneeded(self, wait: Duration | None = 60) -> bool:
        """Blocks until the other peers can do without this one. Returns false after `wait`."""
        return self._native.unneeded(wait).wait()

    def wait(self) -> None:
        """Blocks until the peer is closed. Raises if a piece that is asked for has changed."""
        self._native.ended().wait()

    def close(self) -> None:
        """Stops serving at once. The copy stays."""
        self._start_close().wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _absolute(path: Location) -> Path:
    """A peer goes on in the background, while the program may change its working directory."""
    if not os.fspath(path):
        raise InvalidInput("the path is empty (write `.` for the working directory)")
    return Path(path).absolute()

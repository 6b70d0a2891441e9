"""One run's hold on the name of its job, and the results that earlier runs have left there."""

import os
import shutil
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from . import _althing
from ._base import Claim, Session, iterate, log
from ._carrier import Settings
from ._locks import Guard, Lock
from .errors import Busy, Error, Lost

# The seconds by which an engine can be late in ending a lease.
_LEASE_MARGIN = 5
_RETRY_PAUSE = 0.5
# That of a job's results in the engine.
_RETENTION = timedelta(days=7)


class Tenure:
    """The lock keeps other executors away. The job tells if one came while it was lost."""

    def __init__(self, session: Session, settings: Settings, make_room: Callable[[], bool]) -> None:
        """`make_room` ends an earlier run of this process, and returns whether there was one."""
        self.job = _althing.Job(session.connection, settings.name, settings.is_pickled)
        # A program's seed must not choose it, and its length does not vary.
        self.run = 10**15 + int.from_bytes(os.urandom(6))
        self.first_run = self.run
        self.first_index = 0
        self.kept: dict[str, deque[str]] = defaultdict(deque)
        """The outputs of earlier runs, by the key of their call."""
        self._settings = settings
        self._lock = Lock(session, "lock", f"python-jobs/{settings.name}", Claim(settings.lease), 0)
        self._has_ended = threading.Event()
        self._guard: Guard = self._acquire(make_room)
        try:
            self._inherit()
        except BaseException:
            self._guard._start_release()
            raise

    @property
    def folder(self) -> Path:
        """The place of the large results that outlast the run."""
        return _results_folder() / str(self.first_run)

    def keep(self, on_loss: Callable[[Error], object]) -> None:
        """Takes the lock again after each outage, until the end or another run has the job."""
        while self._guard.lost():
            while not self._guard.held and not self._has_ended.wait(_RETRY_PAUSE):
                with suppress(Error):
                    self._guard.release()
                with suppress(Error):
                    self._guard = self._lock.hold()
                with suppress(Error):
                    if self._is_replaced():
                        on_loss(Lost(f"another executor has taken `{self._settings.name}` over"))
            if self._has_ended.is_set():
                with suppress(Error):
                    self._guard.release()
                return

    def end(self, keeps_job: bool) -> None:
        self._has_ended.set()
        # The next executor deletes the job if this one cannot.
        with suppress(Error), self._guard:
            if self._is_replaced():
                return
            if keeps_job:
                self.job.reopen().wait()
            else:
                self.job.delete().wait()
                shutil.rmtree(self.folder, ignore_errors=True)

    def _is_replaced(self) -> bool:
        found = self.job.runs().wait()
        return found is not None and found[0] not in (self.run, self._previous_run)

    def _acquire(self, make_room: Callable[[], bool]) -> Guard:
        name, _, lease, is_pickled, _, resumes, _ = self._settings
        with suppress(Busy):
            return self._lock.hold()
        wait = lease.total_seconds() if isinstance(lease, timedelta) else lease
        wait += _LEASE_MARGIN
        if not make_room():
            if is_pickled or resumes:
                log.warning(
                    "another executor has `%s`; waiting %d s in case it is dead", name, wait
                )
            else:
                wait = 0
        try:
            return self._lock._hold(wait)
        except Busy:
            raise busy(name) from None

    def _inherit(self) -> None:
        self._previous_run, first_run, is_open = self.job.runs().wait() or (0, 0, False)
        if is_open and first_run and self._settings.resumes:
            self.first_run = first_run
            self.first_index = self.job.reopen().wait()
            for key, output in iterate(self.job.kept(), self, 1000):
                # The task of a cancelled pickled call has no output.
                if output != "null" or not self._settings.is_pickled:
                    self.kept[key].append(output)
        else:
            self.job.delete().wait()
        with suppress(OSError):
            for folder in _results_folder().iterdir():
                is_old = time.time() - folder.stat().st_mtime > _RETENTION.total_seconds()
                if is_old or (folder.name == str(first_run) and folder != self.folder):
                    shutil.rmtree(folder, ignore_errors=True)


def busy(name: str) -> Busy:
    return Busy(f"another executor submits to `{name}` (use another name)")


def _results_folder() -> Path:
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(cache, "althing", "results").absolute()

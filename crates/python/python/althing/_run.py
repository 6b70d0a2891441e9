"""The job of one executor, from its first call until its last result."""

import atexit
import concurrent.futures
import itertools
import os
import queue
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import CancelledError
from contextlib import suppress

from ._base import Session, log
from ._carrier import Carrier, Packed, Request, Result, Settings
from ._futures import CallFuture
from ._tenure import Tenure, busy
from ._worker import stop_workers
from .errors import Error

# The seconds after which a wait logs what it waits for.
_WAIT_NOTICE = 5
# The results that one call takes, because each call costs two switches of threads.
_RESULTS_MAX = 64
# How long results gather for that while more calls than those are open.
_GATHERING_SECONDS = 0.004

OnError = Callable[[BaseException], None]


class Run:
    """Gives each call one outcome. Whoever takes a future from `_futures` finishes it."""

    def __init__(
        self, session: Session, settings: Settings, carry: Callable[[Tenure, OnError], Carrier]
    ) -> None:
        self.is_in_block = False
        self._session = session
        self._settings = settings
        self._futures: dict[int, CallFuture] = {}
        self._blocked: dict[int, Packed] = {}
        """The calls that wait for the futures among their arguments."""
        self._unblocked: queue.SimpleQueue[int | None] = queue.SimpleQueue()
        self._count = 0
        self._error: BaseException | None = None
        self._is_closed = False
        self._keeps_job: bool | None = None
        self._has_reused = False
        self._submitting = threading.RLock()
        self._failing = threading.RLock()
        self._has_ended = threading.Event()
        self._tenure = tenure = Tenure(session, settings, self._make_room)
        try:
            with self._failing:
                self._submission, self._storing = tenure.job.submit(
                    settings.lease, tenure.run, tenure.first_run
                )
                try:
                    self.carrier = carry(tenure, self.fail)
                except BaseException:
                    self._storing.cancel()
                    raise
        except BaseException:
            tenure.end(keeps_job=settings.resumes)
            raise
        _runs.add(self)
        loops = [self._store, self._collect, lambda: tenure.keep(self.fail)]
        for loop in [*loops, self._unblock] if settings.is_pickled else loops:
            threading.Thread(target=loop, name="althing-jobs", daemon=True).start()

    @property
    def is_closed(self) -> bool:
        """Whether further calls need another run."""
        return self._is_closed

    def submit(self, request: Request) -> CallFuture | None:
        """Returns `None` if the run is closed."""
        with self._submitting:
            if self._is_closed:
                return None
            call = None if self._error else self.carrier.pack(request)
            future = CallFuture(self, call)
            if outcome := self._error or (call and not call.needs and self._kept_result(call)):
                future._finish(outcome)
            elif call:
                self._add(future, call)
        if self._error:
            self.fail(self._error)
        return future

    def cancel(self, numbers: list[int] | None = None, ends_running: bool = False) -> None:
        """Cancels those of these calls, or of all, that have not started."""
        if self not in _runs:
            return
        numbers = list(self._futures) if numbers is None else numbers
        cancelled = [number for number in numbers if self._blocked.pop(number, None)]
        try:
            cancelled += self.carrier.withdraw(numbers, ends_running)
        except Error as error:
            self.fail(error)
        except BaseException:
            self.abort()
            raise
        for number in cancelled:
            self._finish(number, None)

    def has_started(self, number: int) -> bool:
        return number not in self._blocked and not self.carrier.is_waiting(number)

    def close(self, keeps_job: bool | None = None) -> None:
        """Lets the run end after its last result. With `resume`, its job stays by default."""
        if self in _runs:
            with self._submitting:
                self._keeps_job = keeps_job if self._keeps_job is None else self._keeps_job
                self._is_closed = True
            self._end_if_done()

    def join(self) -> None:
        try:
            if self in _runs:
                self._has_ended.wait()
        except BaseException:
            self.abort()
            raise

    def abort(self) -> None:
        self._keeps_job = True
        self._is_closed = True
        self.fail(CancelledError())

    def fail(self, error: BaseException) -> None:
        """Ends the job, and gives every call without a result the first error."""
        # Several threads notice a closed client at once, each with another error.
        with self._failing:
            if not self._error and self._session.is_closed and (count := len(self._futures)):
                message = "closing the client drops %d calls of `%s` (shut the executor down first)"
                log.warning(message, count, self._settings.name)
            self._error = self._error or error
            if self._futures:
                self._keeps_job = True
        self._storing.cancel()
        self.carrier.stop()
        for number in list(self._futures):
            self._finish(number, self._error)

    def await_results(self, waiter: str) -> None:
        """Blocks until every call has a result, also those that are submitted meanwhile."""
        timeout: float | None = _WAIT_NOTICE
        try:
            while futures := self._futures.copy().values():
                if running := concurrent.futures.wait(futures, timeout).not_done:
                    message = "%s waits for %d calls of `%s` (Ctrl-C cancels them)"
                    log.warning(message, waiter, len(running), self._settings.name)
                    timeout = None
        except BaseException:
            self.abort()
            raise

    def _make_room(self) -> bool:
        """Ends the run that has the name in this process, as when a notebook's cell runs again."""
        place = (self._session.url, self._settings.name)
        earlier = [it for it in _runs.copy() if (it._session.url, it._settings.name) == place]
        for run in earlier:
            is_wanted = any(it._is_wanted for it in run._futures.copy().values())
            if not run._is_closed and (is_wanted or run.is_in_block):
                raise busy(self._settings.name)
            run.close()
            if not any(it._is_wanted for it in run._futures.copy().values()):
                run.fail(CancelledError())
            run.await_results("a new executor")
            run.join()
        return bool(earlier)

    def _add(self, future: CallFuture, call: Packed) -> None:
        number = future._number = self._count
        try:
            self._count += 1
            self._futures[number] = future
            if not call.needs:
                return self._push(number, call)
            self._blocked[number] = call
            left = itertools.count(len(call.needs) - 1, -1)
            for need in call.needs:
                need.add_done_callback(
                    lambda _: None if next(left) else self._unblocked.put(number)
                )
        except Error as error:
            self.fail(error)
            raise
        except BaseException:
            # The call may or may not be stored.
            self.abort()
            raise

    def _push(self, number: int, call: Packed) -> None:
        key = call.key() if self._settings.resumes else None
        ticket = {"run": self._tenure.run, "number": number, "key": key}
        self._submission.push(call.enter(ticket)).wait()

    def _kept_result(self, call: Packed) -> Result | None:
        kept = self._tenure.kept
        while kept and (outputs := kept.get(call.key())):
            # A result that cannot be read any more is computed again.
            with suppress(Exception):
                if not self.carrier.is_current(output := outputs.popleft()):
                    continue
                result = self.carrier.result(output)
                if not self._has_reused:
                    count = 1 + sum(map(len, kept.values()))
                    log.warning(
                        "`%s` continues with %d earlier results", self._settings.name, count
                    )
                self._has_reused = True
                # Its parcel names the classes of an earlier process.
                return Result(result.value)
        return None

    def _finish(self, number: int, outcome: Result | BaseException | None) -> None:
        if future := self._futures.pop(number, None):
            future._finish(outcome)
            self._end_if_done()

    def _end_if_done(self) -> None:
        if self._is_closed and not self._futures:
            self.carrier.stop()
        elif self._is_closed and not self._settings.is_pickled:
            self._submission.close()

    def _store(self) -> None:
        try:
            self._storing.wait()
        except Error as error:
            self.fail(error)

    def _unblock(self) -> None:
        """A callback would recurse along a chain of calls, and hold up the results."""
        while (number := self._unblocked.get()) is not None:
            try:
                self._pass_on(number)
            except Exception as error:
                self._finish(number, error)

    def _pass_on(self, number: int) -> None:
        if not (call := self._blocked.pop(number, None)):
            return
        for need in call.needs:
            if need.cancelled() or need.exception() is not None:
                return self._finish(number, None if need.cancelled() else need.exception())
        if result := self._kept_result(call):
            return self._finish(number, result)
        self._push(number, call)

    def _collect(self) -> None:
        try:
            try:
                while answers := self.carrier.answers.next(_RESULTS_MAX).wait():
                    is_full = len(answers) == _RESULTS_MAX
                    while answers:
                        self._take(*answers.pop(0))
                    # A call that waits for a result would wait for each pause too.
                    if not is_full and not self._blocked and len(self._futures) > _RESULTS_MAX:
                        time.sleep(_GATHERING_SECONDS)
            finally:
                self.carrier.close()
        except BaseException as error:
            self.fail(error)
        # Calls are left only if the job was cancelled or deleted.
        self.fail(CancelledError())
        self._unblocked.put(None)
        self._tenure.end(self._settings.resumes and self._keeps_job is not False)
        _runs.discard(self)
        self._has_ended.set()

    def _take(self, number: int, output: str | None, reason: str | None) -> None:
        self._finish(number, self._outcome(output, reason))

    def _outcome(self, output: str | None, reason: str | None) -> Result | BaseException:
        try:
            if reason is None:
                return self.carrier.result(output)
            return self.carrier.exception(output, reason)
        except Exception as error:
            return error


_runs: set[Run] = set()
os.register_at_fork(after_in_child=_runs.clear)


def _await_all_results() -> None:
    # As at the end of a `with` block, an interrupt does not wait for the remaining calls.
    if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
        _cancel_all()
    try:
        for run in _runs.copy():
            run.await_results("the exit")
    except BaseException:
        _cancel_all()
        raise


def _cancel_all() -> None:
    for run in _runs.copy():
        run.abort()


@atexit.register
def _finish_all() -> None:
    """Runs after the last thread that can submit, and before the clients close."""
    _await_all_results()
    for run in _runs.copy():
        run.close()
        run.join()
    stop_workers()


# The standard executors use this hook too. Unlike `atexit`, it runs in a child of
# `multiprocessing`. The import makes it run before the hook of `ThreadPoolExecutor`, which a call
# may need. No hook can be added once the exit has begun.
with suppress(RuntimeError):
    import concurrent.futures.thread

    threading._register_atexit(_await_all_results)  # type: ignore[attr-defined]

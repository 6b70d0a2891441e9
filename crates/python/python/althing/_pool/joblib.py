"""Runs the calls of joblib, and so of scikit-learn, in an executor."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import islice
from typing import Any

from joblib import parallel_config
from joblib.parallel import AutoBatchingMixin, ParallelBackendBase

from .._carrier import Request
from .._futures import CallFuture, cancel_all


class Backend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]
    supports_retrieve_callback = True

    def __init__(self, submit: Callable[[Request], CallFuture], size: int, resumes: bool) -> None:
        super().__init__()
        self._submit = submit
        self._size = size
        self._resumes = resumes
        self._open: dict[Any, Any] = {}
        self._calling_back = ThreadPoolExecutor(1, "althing-joblib")

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("`n_jobs` must not be 0")
        count = -1 if n_jobs is None else n_jobs
        # With one job, joblib would run the calls in this process.
        return count if count > 0 else max(self._size + 1 + count, 2)

    def compute_batch_size(self) -> int:
        # The next run would cut its batches elsewhere.
        return 1 if self._resumes else int(super().compute_batch_size())

    def submit(self, func: Any, callback: Any = None) -> Future[Any]:
        # As an argument of its own, a large value is the same file in each batch.
        shapes = [(len(args), tuple(kwargs)) for _, args, kwargs in func.items]
        values = [it for call, args, kwargs in func.items for it in (call, *args, *kwargs.values())]
        try:
            future = self._submit(Request(_run_batch, tuple(values), {"shapes": shapes}))
        except Exception as error:
            # joblib submits from a callback, where it would never see the error.
            future = CallFuture()
            future._finish(error)
        if callback and future.done():
            # The callback submits the next batch, so each kept result would deepen the stack.
            self._calling_back.submit(callback, future)
        elif callback:
            self._open[future] = callback.parallel
            future.add_done_callback(self._open.pop)
            future.add_done_callback(callback)
        return future

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        # Several objects of `Parallel` can use this backend at the same time.
        aborted = [future for future, parallel in self._open.copy().items() if parallel._aborting]
        cancel_all(aborted, ends_running=True)

    def terminate(self) -> None:
        self.reset_batch_stats()


def _run_batch(*values: Any, shapes: list[tuple[int, tuple[str, ...]]]) -> list[Any]:
    rest = iter(values)
    results = []
    # Each core has a process already.
    with parallel_config(backend="threading"):
        for count, names in shapes:
            function, *args = islice(rest, 1 + count)
            results.append(function(*args, **{name: next(rest) for name in names}))
    return results

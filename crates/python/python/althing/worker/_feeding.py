"""Puts the ticks of `cron` and the tasks in the outbox into one queue."""

import threading
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace

from .. import _althing
from .._base import describe, log
from ..errors import Aborted, Error
from ..tasks import Tasks, _transport


class Feeding:
    """`on_end` gets the error of a schedule, or `None` after a stop or a drain."""

    def __init__(self, queue: str, tasks: Tasks, on_end: Callable[[Error | None], object]) -> None:
        own = [it for it in tasks._by_name.values() if it._rules.schedule and it._queue == queue]
        self._parcels = {it.schedule_name: it._parcel((), {}) for it in own}
        schedules = [
            (it.schedule_name, *it._rules.schedule, self._parcels[it.schedule_name].message)
            for it in own
            if it._rules.schedule
        ]
        self._feeder, feeding = _althing.Feeder.start(tasks._connection, queue, schedules)
        self._watcher = _start_thread(_watch, feeding, on_end)
        if schedules:
            _start_thread(self._take_ticks)

    def stop(self) -> None:
        self._feeder.stop()

    def join(self) -> None:
        self._watcher.join()

    def _take_ticks(self) -> None:
        # Each schedule sends one tick at a time. A new thread has no stale connection of Django.
        while tick := self._feeder.next_tick().wait():
            _start_thread(self._send, tick)

    def _send(self, tick: _althing.Tick) -> None:
        parcel = self._parcels[tick.schedule]
        parcel = parcel._replace(message=replace(parcel.message, id=tick.id))
        try:
            with ExitStack() as hooks:
                message = _transport.enter_hooks(hooks, parcel, is_scheduled=True)
                if not tick.send(dict(message.headers)).wait():
                    raise _Unsent("this worker has stopped, or lost the schedule to another")
        except _Unsent:
            pass
        except BaseException as error:
            log.exception("a hook has failed for the tick %s", tick.id)
            tick.fail(f"a hook has failed: {describe(error)}")


class _Unsent(Aborted):
    """Tells the hooks that the tick may not be stored."""


def _watch(feeding: _althing.Call[object], on_end: Callable[[Error | None], object]) -> None:
    try:
        feeding.wait()
        on_end(None)
    except Error as error:
        on_end(error)


def _start_thread(target: Callable[..., object], *args: object) -> threading.Thread:
    thread = threading.Thread(target=target, args=args, daemon=True)
    thread.start()
    return thread

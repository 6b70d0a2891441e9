"""An application that takes a lock before a fork, for gunicorn, celery and multiprocessing."""

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

from celery import Celery

import althing

NAME = os.environ["LOCK_NAME"]
client = althing.connect()
lock = client.lock(NAME)
lock.acquire()


def observe() -> dict[str, Any]:
    """Returns what a child sees of the inherited lock, and of one that it takes."""
    held, owned = lock.guard.held, lock.owned()
    lock.guard.release()
    with client.lock(f"{NAME}-child"):
        [holder] = client.lock(f"{NAME}-child").contenders()
    return {
        "held": held or owned,
        "acquired": client.lock(NAME).acquire(blocking=False),
        "is_own_process": holder.payload.endswith(b":%d" % os.getpid()),
    }


def report() -> None:
    path = Path(os.environ["REPORT"])
    path.with_suffix(".new").write_text(json.dumps(observe()))
    path.with_suffix(".new").rename(path)


def wsgi(_: object, start_response: Callable[[str, list[object]], object]) -> list[bytes]:
    report()
    start_response("204 No Content", [])
    return []


celery = Celery(broker=os.environ.get("BROKER"))
celery.task(name="report")(report)

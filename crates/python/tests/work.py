"""The work that each front end runs in `test_workers.py`. Files in its folder steer it."""

import fcntl
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager


def note(line: str) -> None:
    with open("log", "a") as log:
        log.write(f"{line}\n")


def is_unfinished() -> bool:
    return not os.path.exists("finish")


@contextmanager
def working(text: str) -> Iterator[None]:
    """Locks the file `busy`, which shows even after SIGKILL whether the work runs."""
    with open("busy") as busy:
        fcntl.flock(busy, fcntl.LOCK_SH)
        if os.path.exists("escape"):
            os.remove("escape")
            subprocess.Popen([sys.executable, "-S", __file__, "child"], start_new_session=True)
        try:
            note(f"start {text}")
            if os.path.exists("panic"):
                os.remove("panic")
                os.kill(os.getpid(), signal.SIGKILL)
            if os.path.exists("fail"):
                raise RuntimeError("no luck")
            yield
        except BaseException:
            note("interrupted")
            raise
        note("done")


def work(word: str, times: int) -> None:
    with working(word * times):
        while is_unfinished():
            time.sleep(0.02)


def be_a_stubborn_child() -> None:
    signal.signal(signal.SIGTERM, lambda *_: note("child is asked"))
    with open("child") as child:
        fcntl.flock(child, fcntl.LOCK_SH)
        note("child starts")
        while is_unfinished():
            time.sleep(0.02)


if __name__ == "__main__":
    if sys.argv[1:] == ["child"]:
        be_a_stubborn_child()
    else:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
        work("a", 2)

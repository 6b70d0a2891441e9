"""`--preload`: a process imports the application, and only its forks run tasks."""

import os
import signal
import sys
from contextlib import suppress

from ._process import handle_until_fork
from ._supervisor import SPENT


def continue_in_forks() -> None:
    """Returns in one fork after the other, until one ends for another reason than its limits."""
    child = 0
    is_stopped = False

    def pass_on(number: int, _frame: object) -> None:
        nonlocal is_stopped
        is_stopped = True
        with suppress(ProcessLookupError):
            if child:
                os.kill(child, number)

    handle_until_fork({signal.SIGTERM: pass_on, signal.SIGQUIT: pass_on})
    _prepare_forks()
    code = SPENT
    while code == SPENT and not is_stopped:
        if (child := os.fork()) == 0:
            return _reseed()
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        child = 0

    # The fork has run the exit handlers.
    os._exit(code if code >= 0 else 128 - code)


def _prepare_forks() -> None:
    """Each fork would inherit what is open or buffered."""
    sys.stdout.flush()
    database = sys.modules.get("django.db")
    if database and sys.modules["django.conf"].settings.configured:
        for connection in database.connections.all(initialized_only=True):
            connection.close()
            getattr(connection, "close_pool", bool)()


def _reseed() -> None:
    """Python does that only for its own generator."""
    if random := sys.modules.get("numpy.random"):
        random.seed()

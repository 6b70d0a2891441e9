"""What differs between Linux and macOS."""

import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path


def usable_cores() -> int:
    """Returns the number of cores on which this process may run."""
    if sys.platform == "linux":
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def start_time() -> float:
    """Returns a time shortly before this process began, or zero if the system does not tell."""
    if sys.platform == "linux":
        with suppress(OSError, AttributeError):
            ticks = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[19])
            age = time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
            return time.time() - age - 0.05
    return 0


def kill_group(group: int) -> None:
    """Kills what is left of a process group."""
    # macOS denies a signal to a group that has only zombies.
    denied = [PermissionError] if sys.platform == "darwin" else []
    with suppress(ProcessLookupError, *denied):
        os.killpg(group, signal.SIGKILL)

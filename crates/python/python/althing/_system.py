"""What differs between Linux and macOS."""

import os
import sys
import time
from contextlib import suppress
from pathlib import Path


def start_time() -> float:
    """Returns a time shortly before this process began, or zero if the system does not tell."""
    if sys.platform == "linux":
        with suppress(OSError, AttributeError):
            ticks = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[19])
            age = time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
            return time.time() - age - 0.05
    return 0

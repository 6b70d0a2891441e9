"""A shell on a terminal, whose output is compared with a page of the manual."""

import os
import re
import resource
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pexpect

from manual_pages import KEYS, Exchange

_PROMPT = "<prompt>"
_CONTROLS = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\r")


class Terminal:
    """`mask` replaces what differs between two runs in a line."""

    def __init__(self, folder: Path, variables: dict[str, str], mask: Callable[[str], str]) -> None:
        variables = variables | {"PS1": _PROMPT, "TERM": "dumb", "NO_COLOR": "1"}
        options = ["--norc", "--noprofile", "--noediting", "+H"]
        self._shell = pexpect.spawn(
            "bash",
            options,
            cwd=str(folder),
            env=variables,
            echo=False,
            encoding="utf-8",
            preexec_fn=_allow_quitting,
        )
        self._shell.expect_exact(_PROMPT)
        self._mask = mask
        self._unread = ""

    def follow(self, exchange: Exchange, seconds: float) -> None:
        """Types, and fails unless the terminal shows the page's lines in time."""
        deadline = time.monotonic() + seconds
        while True:
            if exchange.typed in KEYS:
                self._shell.sendcontrol(exchange.typed[1])
            elif exchange.typed:
                self._shell.sendline(exchange.typed)
            if self._shows(exchange, deadline):
                return
            may_repeat = "repeat" in exchange.remarks and time.monotonic() < deadline
            assert may_repeat, "\n".join(
                [f"$ {exchange.typed}", "The page:", *exchange.output, "Printed:", self._unread]
            )
            self._unread = ""
            time.sleep(0.2)

    def running_process(self) -> int:
        """Returns the ID of the command in the foreground."""
        process = os.tcgetpgrp(self._shell.child_fd)
        assert process not in (0, self._shell.pid), f"no command runs:\n{self._unread}"
        return process

    def close(self) -> None:
        """Kills the shell and all that it has started."""
        assert self._shell.pid
        while processes := _started_in(self._shell.pid):
            for process in processes:
                with suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
        self._shell.close(force=True)

    def _shows(self, exchange: Exchange, deadline: float) -> bool:
        while time.monotonic() < deadline:
            text, prompt, rest = _CONTROLS.sub("", self._unread).partition(_PROMPT)
            lines = text.split("\n")
            if not exchange.ends:
                # The last line is not complete yet.
                for count in range(len(lines)):
                    if self._matches(exchange, lines[:count]):
                        self._unread = "\n".join(lines[count:]) + prompt + rest
                        return True
            if prompt:
                is_equal = exchange.ends and self._matches(exchange, lines)
                self._unread = rest if is_equal else text
                return is_equal
            with suppress(pexpect.TIMEOUT):
                self._unread += self._shell.read_nonblocking(1 << 16, timeout=0.1)
        return False

    def _matches(self, exchange: Exchange, printed: list[str]) -> bool:
        optional = tuple(exchange.remarks_after("optional: "))

        def normal(lines: list[str]) -> list[str]:
            lines = [line for line in lines if not line.startswith(optional)]
            masked = [self._mask(" ".join(line.split())) + "\n" for line in lines if line.strip()]
            return sorted(masked) if "any order" in exchange.remarks else masked

        parts = ["(?:.*\n)*?" if it == "...\n" else re.escape(it) for it in normal(exchange.output)]
        return re.fullmatch("".join(parts), "".join(normal(printed))) is not None


def _allow_quitting() -> None:
    """A test run in the background ignores SIGQUIT, and a core file would take long to write."""
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))


def _started_in(session: int) -> set[int]:
    """Returns the live processes of a session, and their descendants in other sessions."""
    table = subprocess.check_output(["ps", "-A", "-opid=", "-oppid=", "-ostate="], text=True)
    rows = map(str.split, table.splitlines())
    # On macOS, an exiting process (E) can wait until its terminal is closed.
    parents = {int(pid): int(parent) for pid, parent, state in rows if not {"Z", "E"} & {*state}}
    found = set()
    for process in parents:
        with suppress(OSError):
            if os.getsid(process) == session:
                found.add(process)
    while children := {it for it, parent in parents.items() if parent in found} - found:
        found |= children
    return found

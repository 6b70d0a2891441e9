"""Starts one front end of the worker on a Redis of its own, and shows what its work does."""

import fcntl
import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import althing
import servers
from althing.tasks import Tasks
from support import TESTS, TIMEOUT, eventually, free_port, running
from work import work

LIMITS = "--lease {LEASE}s --time-limit {LIMIT}s"
SUBMIT = f"althing run work {LIMITS} -j 1"
PYTHON = "python -m althing.worker work_tasks --slots 1 --concurrency 1 --grace {GRACE}"
# The source and the command line of each column in the manual.
FRONT_ENDS = {
    "`queue run`": ("queue", f"althing queue run work {LIMITS} --grace {{GRACE}}s -- WORK"),
    "`cron`": ("schedule", f"althing cron work {{CRON}} {LIMITS} --grace {{GRACE}}s -- WORK"),
    "`work`": ("job", "althing work -j 1 --grace {GRACE}s"),
    "`run`": ("job", f"{SUBMIT} -- WORK ::: 1 2"),
    "`lock`": ("lock", "althing lock work --lease {LEASE}s -- WORK"),
    "`elect`": ("lock", "althing elect work me --lease {LEASE}s -- WORK"),
    "Python": ("queue", PYTHON),
    "`async def`": ("queue", f"env ASYNC=1 {PYTHON}"),
    "Rust task": ("queue", "rust task"),
    "Rust job": ("job", "rust job"),
    "Rust tick": ("schedule", "rust tick"),
}


class FrontEnd(ExitStack):
    """A queue or job has two pieces of work, and each front end runs one at a time."""

    def __init__(self, column: str, folder: Path) -> None:
        super().__init__()
        self.column = column
        self.source, self._line = FRONT_ENDS[column]
        self.folder = folder
        self._port = free_port()
        self.url = f"redis://127.0.0.1:{self._port}"
        self.settings = {"LEASE": "60", "LIMIT": "600", "GRACE": "600", "CRON": "* * * * * *"}

    def prepare(self) -> None:
        self.folder.mkdir()
        self.touch("log", "busy", "child")
        self._engines = self.enter_context(ExitStack())
        self.start_engine()
        self.client = self.enter_context(althing.connect(self.url))
        self.queue = self.client.queue("work")

    def start_engine(self) -> None:
        command = servers.redis_command(self._port)
        self.engine = self._engines.enter_context(
            running(command, cwd=self.folder, stdout=subprocess.DEVNULL)
        )
        servers.answering(self.url)

    def start(self, **settings: object) -> None:
        """Returns when the work runs."""
        self.settings |= {name.upper(): str(value) for name, value in settings.items()}
        if self.source == "queue":
            task = Tasks("work", self.url).task(name="work")(work)
            task.options(id="first").send("a", times=2)
            self.run("rust send")
        if self.column == "`work`":
            self.run(f"{SUBMIT} --detach -- WORK ::: 1 2")
        self.process = self.enter_context(running(self._words(self._line), **self._options()))
        self.callback(self._end)
        self.await_line("start aa")

    def run(self, line: str) -> str:
        return str(
            subprocess.check_output(
                self._words(line), text=True, timeout=TIMEOUT, **self._options()
            )
        )

    def peek(self, id: str) -> Any:
        """Returns a message, or `{}` if it has changed its state during the listing."""
        with suppress(subprocess.CalledProcessError):
            return json.loads(
                self.run(f"althing queue peek work --id {id} -o json").splitlines()[0]
            )
        return {}

    def touch(self, *names: str) -> None:
        for name in names:
            (self.folder / name).touch()

    def log(self) -> list[str]:
        return (self.folder / "log").read_text().splitlines()

    def await_line(self, line: str) -> None:
        eventually(lambda: line in self.log())

    def is_locked(self, name: str) -> bool:
        with open(self.folder / name) as file, suppress(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return False
        return True

    def await_stop(self) -> None:
        """Also checks the exit code after SIGTERM."""
        assert self.process.wait(TIMEOUT) == (143 if self._line.startswith("althing") else 0)

    def _end(self) -> None:
        self.touch("finish")
        self.engine.send_signal(signal.SIGCONT)
        self.process.terminate()
        self.process.wait(TIMEOUT)

    def _words(self, line: str) -> list[str]:
        programs = {
            "althing": [servers.COMMAND],
            "python": [sys.executable],
            "rust": [str(servers.folder_of("examples") / "front_end")],
            "WORK": [sys.executable, "-S", str(TESTS / "work.py")],
        }
        return [
            it for word in line.split() for it in programs.get(word, [word.format(**self.settings)])
        ]

    def _options(self) -> dict[str, Any]:
        variables = (
            os.environ | self.settings | {"ALTHING_ENGINE": self.url, "PYTHONPATH": str(TESTS)}
        )
        return {"cwd": self.folder, "env": variables, "stdin": subprocess.DEVNULL}

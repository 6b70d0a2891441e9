"""Reads the command line, imports the tasks, and starts the supervisor or one of its children."""

import argparse
import functools
import logging
import math
import os
import shlex
import sys
from collections.abc import Callable
from contextlib import ExitStack

from .. import _althing
from .._extras import require
from ..errors import Error, InvalidInput
from ..tasks import Tasks, _hooks
from ._calls import work_for_job
from ._event_loop import EventLoop
from ._finding import find_queues
from ._logging import set_up_logging, use_json
from ._monitoring import Monitoring, reporting_to_parent
from ._preloading import continue_in_forks
from ._runner import Limits, Runner
from ._supervisor import SPENT, Supervisor


def main() -> int:
    """Returns the exit code: 0 after a stop, 1 after a failure, and 2 for a wrong command."""
    if "--processes" in sys.argv:
        _parser().error("there is no option --processes; did you mean --slots?")
    options = _parser().parse_args()
    try:
        return _run(options)
    except Error as error:
        text = "\n".join([str(error), *getattr(error, "__notes__", [])])
        if options.log_format == "json":
            use_json()
            logging.getLogger("althing").error("%s", text)
        else:
            print(f"error: {text}", file=sys.stderr)
        return 2 if isinstance(error, InvalidInput) else 1


def _run(options: argparse.Namespace) -> int:
    if options.job or options.serializer:
        _check_for_job(options)
        set_up_logging(options)
        monitoring = Monitoring(options.listen_metrics)
        work_for_job(options.engine, options.job, options.slots, options.grace, monitoring)
        return 0
    if options.reload:
        _reload()
        return 0
    if options.engine is not None:
        # The modules can connect while they are imported.
        os.environ["ALTHING_ENGINE"] = options.engine
    queues = find_queues(options.modules, options.find, options.queue)
    if options.engine and any(it._url and it._url != options.engine for it in queues.values()):
        hint = "leave out the flag, or the URL in the code"
        raise InvalidInput(f"--engine has no effect on `Tasks` with a URL ({hint})")
    set_up_logging(options)
    if options.child is None:
        command = [sys.executable, *sys.orig_argv[1:], "--child"]
        monitoring = Monitoring(options.listen_metrics, options.slots)
        Supervisor(queues, command, options.slots, options.grace, monitoring).run()
        return 0
    return _run_tasks(queues, options)


def _run_tasks(queues: dict[str, Tasks], options: argparse.Namespace) -> int:
    supervisor = os.getppid()
    if options.preload:
        continue_in_forks()

    limits = Limits(
        options.concurrency, options.threads, options.grace, options.max_tasks, options.max_memory
    )
    loop = EventLoop()
    with ExitStack() as hooks:
        _hooks.processes.enter(hooks)
        hooks.enter_context(loop.within(_hooks.async_processes))
        hooks.enter_context(reporting_to_parent())
        return SPENT if Runner(queues, limits, options.child, loop).run(supervisor) else 0


def _check_for_job(options: argparse.Namespace) -> None:
    if not (options.job and options.serializer):
        reason = "such a worker runs any code from those who can write to the engine"
        raise InvalidInput(f"write both --job NAME and --serializer pickle, because {reason}")
    shared = {"job", "serializer", "engine", "slots", "grace", "quiet", "verbose"}
    shared |= {"listen_metrics", "log_format"}
    for name, default in vars(_parser().parse_args([])).items():
        if name not in shared and getattr(options, name) != default:
            flag = "MODULE" if name == "modules" else "--" + name.replace("_", "-")
            raise InvalidInput(f"{flag} is for tasks, and has no effect with --job (leave it out)")


def _parser() -> argparse.ArgumentParser:
    def count(text: str) -> int:
        if int(text) < 1:
            raise ValueError
        return int(text)

    def quantity(parse: Callable[[str], float], text: str) -> float:
        try:
            return parse(text)
        except ValueError as error:
            raise argparse.ArgumentTypeError(error) from None

    time = functools.partial(quantity, _althing.parse_seconds)
    size = functools.partial(quantity, _althing.parse_memory)

    def names(text: str) -> list[str]:
        return [it.strip() for it in text.split(",")]

    parser = argparse.ArgumentParser(
        "python -m althing.worker",
        description="Run the tasks of an application. SIGTERM or Ctrl-C waits for the running "
        "tasks, and a second signal gives them back.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("modules", nargs="*", metavar="MODULE", help="a module with tasks, such as shop.tasks")
    text = "also import each module named `tasks` in this package"
    add("--find", action="append", default=[], metavar="PACKAGE", help=text)
    text = "the queues to work for, by falling priority (default: all)"
    add("--queue", action="extend", type=names, default=[], metavar="NAME,...", help=text)
    add("--job", metavar="NAME", help="run the calls of the executors with this name, and no tasks")
    add("--serializer", choices=["pickle"], help="allow --job to run the code that is sent")
    add("--engine", metavar="URL|NAME", help="the engine (default: as for the command `althing`)")
    cores = _althing.cores()
    text = "processes (default: one per core)"
    add("-j", "--slots", type=count, default=cores, metavar="COUNT", help=text)
    text = "`async def` tasks that one process runs at a time (default: %(default)s)"
    add("--concurrency", type=count, default=100, metavar="COUNT", help=text)
    text = "plain tasks that one process runs at a time (default: %(default)s)"
    add("--threads", type=count, default=1, metavar="COUNT", help=text)
    text = "replace a process after this many attempts"
    add("--max-tasks", type=count, default=math.inf, metavar="COUNT", help=text)
    text = "replace a process after it has used this much, such as 500M"
    add("--max-memory", type=size, default=math.inf, metavar="SIZE", help=text)
    text = "replace such a process by a fork, without importing the application again"
    add("--preload", action="store_true", help=text)
    add("--reload", action="store_true", help="restart when a Python file in this folder changes")
    text = "give the running tasks back this long after a signal (default: no limit)"
    add("--grace", type=time, default=math.inf, metavar="TIME", help=text)
    text = "serve /metrics, /livez and /readyz at this address, without authentication"
    add("--listen-metrics", metavar="HOST:PORT", help=text)
    usual = os.environ.get("ALTHING_LOG_FORMAT") or "text"
    text = "the form of the log (default: text)"
    add("--log-format", type=str.lower, choices=["text", "json"], default=usual, help=text)
    add("-q", "--quiet", action="store_true", help="log only errors")
    add("-v", "--verbose", action="count", default=0, help="log each task; -vv logs details")
    add("--child", type=int, help=argparse.SUPPRESS)
    return parser


def _reload() -> None:
    """Runs the worker anew after each change. This process imports no task, so a typo spares it."""
    watchfiles = require("watchfiles", "--reload")
    command = [sys.executable, *(it for it in sys.orig_argv[1:] if it != "--reload")]
    watchfiles.run_process(
        ".",
        target=shlex.join(command),
        target_type="command",
        watch_filter=watchfiles.PythonFilter(),
    )


if __name__ == "__main__":
    sys.exit(main())

"""Compares Althing's jobs with HyperQueue, Dask, Celery and GNU parallel, in turn.

    pip install hyperqueue 'dask[distributed]' celery redis .
    python3 bench/jobs.py target/release empty|start|faults|million

Althing and Celery use one Redis that syncs every write. PATH must have GNU parallel, GNU time
and redis-server.
"""

import argparse
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Executor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from celery import Celery

# Celery's workers import this file.
app = Celery("jobs", broker=os.environ.get("JOBS_REDIS"), backend=os.environ.get("JOBS_REDIS"))
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)
# This equals the lease of an Althing worker. The default is one hour.
app.conf.broker_transport_options = {"visibility_timeout": 15}

EMPTY_TASKS = 10_000
WAITING_TASKS = 2_000
SINGLE_TASKS, SINGLE_INTERVAL = 200, 0.04
GIVE_UP_SECONDS = 130
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


def nothing(_: int) -> None:
    """The empty task."""


def now(_: int) -> float:
    """Returns the time of its start."""
    return time.monotonic()


def wait(number: int, log: str) -> None:
    """Logs its start and waits for 50 ms."""
    with open(log, "a") as file:
        file.write(f"{number}\n")
    time.sleep(0.05)


celery_nothing = app.task(name="nothing")(nothing)
celery_wait = app.task(name="wait")(wait)


class Site(ExitStack):
    """A temporary folder, a Redis server, and the processes of one measurement."""

    def __init__(self, programs: Path) -> None:
        super().__init__()
        self.programs, self.port = programs, free_port()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.log, self.url = str(self.folder / "starts"), f"redis://127.0.0.1:{self.port}"
        os.environ.update(JOBS_REDIS=self.url, ALTHING_ENGINE=self.url)
        self.redis = self.start_redis()

    def spawn(self, *command: str | Path, **options: object) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(command, start_new_session=True, **(QUIET | options))
        self.callback(kill, process)
        return process

    def start_redis(self) -> subprocess.Popen[bytes]:
        durable = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
        where = ["--bind", "127.0.0.1", "--port", str(self.port), "--dir", str(self.folder)]
        server = self.spawn("redis-server", *durable, *where)
        time.sleep(0.3)
        return server

    def restart_redis(self) -> None:
        kill(self.redis)
        self.redis = self.start_redis()

    def althing(self, *words: str, **options: object) -> subprocess.Popen[bytes]:
        return self.spawn(self.programs / "althing", *words, **options)

    def numbers(self, count: int) -> object:
        path = self.folder / "numbers"
        path.write_text("".join(f"{number}\n" for number in range(count)))
        return self.enter_context(path.open())

    def althing_executor(self) -> Executor:
        """Returns an executor with two worker processes."""
        import althing

        work = "import althing, jobs; pool = althing.connect().jobs('empty', slots=1); print()"
        command = [sys.executable, "-uc", f"{work}; pool.work(jobs.nothing, jobs.now)"]
        for _ in range(2):
            worker = self.spawn(*command, cwd=Path(__file__).parent, stdout=subprocess.PIPE)
            worker.stdout.readline()
        return self.enter_context(althing.connect()).jobs("empty", slots=0)

    def celery_workers(self, count: int) -> list[subprocess.Popen[bytes]]:
        app.conf.update(broker_url=self.url, result_backend=self.url)
        command = [sys.executable, "-m", "celery", "-A", "jobs", "worker", "-c", "1", "-n"]
        workers = [self.spawn(*command, f"w{it}", cwd=Path(__file__).parent) for it in range(count)]
        while len(app.control.ping(timeout=0.5)) < count:
            pass
        return workers

    def dask_cluster(self, count: int) -> tuple[object, list[subprocess.Popen[bytes]]]:
        from distributed import Client

        dask, port = [sys.executable, "-m", "dask"], str(free_port())
        local = ["--host", "127.0.0.1", "--no-dashboard", "--dashboard-address", "127.0.0.1:0"]
        scheduler = self.spawn(*dask, "scheduler", "--port", port, *local)
        worker = [*dask, "worker", f"127.0.0.1:{port}", "--nthreads", "1", "--no-nanny", *local]
        workers = [self.spawn(*worker, cwd=self.folder) for _ in range(count)]
        client = Client(f"127.0.0.1:{port}")
        self.callback(client.close)
        client.wait_for_workers(count)
        return client, [scheduler, *workers]


def kill(process: subprocess.Popen[bytes]) -> None:
    if process.returncode is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def machine_cpu_seconds() -> float:
    """Returns the busy time of all cores, so that servers and child processes count too."""
    user, nice, system, _, _, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


@contextmanager
def timed() -> Iterator[None]:
    start, cpu = time.monotonic(), machine_cpu_seconds()
    yield
    print(time.monotonic() - start, machine_cpu_seconds() - cpu)


def empty_althing_functions(site: Site) -> None:
    """Runs the same Python function as Dask and Celery do."""
    from jobs import nothing  # The workers know the function by its module.

    with site.althing_executor() as pool, timed():
        assert len(list(pool.map(nothing, range(EMPTY_TASKS)))) == EMPTY_TASKS


def empty_althing_rust_functions(site: Site) -> None:
    cpu = machine_cpu_seconds()
    command = [site.programs / "althing-bench", "jobs", "--engine", site.url, "--empty"]
    seconds = subprocess.check_output([*command, str(EMPTY_TASKS)]).split()[0].decode()
    print(seconds, machine_cpu_seconds() - cpu)


def empty_dask_functions(site: Site) -> None:
    client, _ = site.dask_cluster(2)
    with timed():
        client.gather(client.map(nothing, range(EMPTY_TASKS)))


def empty_celery_functions(site: Site) -> None:
    site.celery_workers(2)
    with timed():
        for result in [celery_nothing.delay(number) for number in range(EMPTY_TASKS)]:
            result.get()


def empty_althing_commands(site: Site) -> None:
    inputs = site.numbers(EMPTY_TASKS)
    with timed():
        assert site.althing("run", "empty", "-j2", "--", "/bin/true", stdin=inputs).wait() == 0


def empty_althing_commands_on_sqlite(site: Site) -> None:
    os.environ["ALTHING_ENGINE"] = f"sqlite:{site.folder}/jobs.db"
    empty_althing_commands(site)


def empty_hyperqueue_commands(site: Site) -> None:
    from hyperqueue import Job, LocalCluster
    from hyperqueue.cluster import WorkerConfig

    with LocalCluster(server_dir=str(site.folder / "hq")) as cluster:
        for _ in range(2):
            cluster.start_worker(WorkerConfig(cores=1))
        client, job = cluster.client(), Job(default_workdir=site.folder)
        with timed():
            for _ in range(EMPTY_TASKS):
                job.program(["/bin/true"], stdout=None, stderr=None)
            client.wait_for_jobs([client.submit(job)])


def empty_parallel_commands(site: Site) -> None:
    inputs = site.numbers(EMPTY_TASKS)
    with timed():
        assert site.spawn("parallel", "-j2", "/bin/true", stdin=inputs).wait() == 0


def empty_bare_commands(site: Site) -> None:
    inputs = site.numbers(EMPTY_TASKS)
    with timed():
        assert site.spawn("xargs", "-P2", "-n1", "/bin/true", stdin=inputs).wait() == 0


def time_starts(executor: Executor, function: Callable[[int], float]) -> None:
    """Submits single calls to idle workers, and prints the median ms until they start."""
    waits = []
    for number in range(SINGLE_TASKS):
        time.sleep(SINGLE_INTERVAL)
        sent = time.monotonic()
        waits.append(executor.submit(function, number).result() - sent)
    print(1000 * statistics.median(waits))


def start_althing(site: Site) -> None:
    from jobs import now

    with site.althing_executor() as pool:
        time_starts(pool, now)


def start_dask(site: Site) -> None:
    time_starts(site.dask_cluster(2)[0], now)


def with_faults(site: Site, finished: Callable[[], int], *faults: Callable[[], None]) -> None:
    """Runs one fault after 10 seconds and one after 15, and reports how the job ended."""
    start, pending = time.monotonic(), list(zip((10, 15), faults, strict=False))
    while time.monotonic() - start < GIVE_UP_SECONDS and (pending or finished() < WAITING_TASKS):
        if pending and time.monotonic() - start > pending[0][0]:
            pending.pop(0)[1]()
        time.sleep(0.2)
    repeated = sum(count > 1 for count in Counter(Path(site.log).read_text().split()).values())
    missing = WAITING_TASKS - finished()
    print(f"{time.monotonic() - start:.1f} s, {repeated} run twice, {missing} results missing")


def faults_althing(site: Site) -> None:
    workers = [site.althing("work", "-j1") for _ in range(4)]
    results, script = site.folder / "results", f"echo {{}} >> {site.log}; sleep 0.05; echo {{}}"
    files = {"stdin": site.numbers(WAITING_TASKS), "stdout": site.enter_context(results.open("w"))}
    site.althing("run", "waits", "-j0", "--", script, **files)
    lines = lambda: len(results.read_text().split())  # noqa: E731
    with_faults(site, lines, lambda: kill(workers[0]), site.restart_redis)


def faults_celery(site: Site) -> None:
    from redis import Redis

    workers = site.celery_workers(4)
    for number in range(WAITING_TASKS):
        celery_wait.delay(number, site.log)
    stored = lambda: len(Redis(port=site.port).keys("celery-task-meta-*"))  # noqa: E731
    with_faults(site, stored, lambda: kill(workers[0]), site.restart_redis)


def faults_dask(site: Site) -> None:
    client, (scheduler, worker, *_) = site.dask_cluster(4)
    futures = client.map(wait, range(WAITING_TASKS), log=site.log)

    def restart_scheduler() -> None:
        kill(scheduler)
        site.spawn(*scheduler.args)

    finished = lambda: sum(future.status == "finished" for future in futures)  # noqa: E731
    with_faults(site, finished, lambda: kill(worker), restart_scheduler)


def faults_parallel(site: Site) -> None:
    """GNU parallel has no workers. One task is killed, and then the program, which is resumed."""
    log, script = site.folder / "joblog", f"echo {{}} >> {site.log}; sleep 0.05"
    command = ["parallel", "-j4", "--joblog", str(log), "--resume-failed", script]
    process = site.spawn(*command, stdin=site.numbers(WAITING_TASKS))

    def kill_task() -> None:
        tasks = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
        subprocess.run(["kill", "-9", *tasks[-1:]], check=False, **QUIET)

    def resume() -> None:
        kill(process)
        site.spawn(*command, stdin=site.numbers(WAITING_TASKS))

    def succeeded() -> int:
        rows = (line.split("\t") for line in log.read_text().splitlines())
        return len({row[0] for row in rows if row[6:8] == ["0", "0"]})

    with_faults(site, succeeded, kill_task, resume)


def million(site: Site) -> None:
    """Runs 100,000 and a million inputs, on ENGINE if that variable is set."""
    os.environ["ALTHING_ENGINE"] = os.environ.get("ENGINE", site.url)
    peak = site.folder / "peak"
    for count in (100_000, 1_000_000):
        for words, limit in [
            (f"run many{count} --detach -- true", "600"),
            (f"run many{count} -- true", "20"),
            (f"run batches{count} --batch 100 -- echo", "600"),
            ("jobs", "60"),
        ]:
            start = time.monotonic()
            # A child of this process would inherit its peak memory, so GNU time starts the command.
            command = ["time", "-f", "%M", "-o", peak, "timeout", limit, site.programs / "althing"]
            code = site.spawn(*command, *words.split(), stdin=site.numbers(count)).wait()
            seconds, mib = time.monotonic() - start, int(peak.read_text().split()[-1]) / 1024
            print(f"althing {words}: {seconds:.2f} s, {mib:.0f} MiB, exit code {code}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="folder with althing and althing-bench")
    parser.add_argument(
        "measurement", help="empty, start, faults, million, or the name of one function"
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", default="", help="a part of the names of the functions to run")
    options = parser.parse_args()
    if options.measurement in globals():
        with Site(options.programs.resolve()) as site:
            globals()[options.measurement](site)
        return
    # Each measurement has its own process, because the clients keep global state.
    names = [name for name in globals() if name.startswith(f"{options.measurement}_")]
    names = [name for name in names if options.only in name]
    outputs: dict[str, list[str]] = {name: [] for name in names}
    for name in names * (1 if options.measurement == "faults" else options.rounds):
        command = [sys.executable, __file__, options.programs, name]
        outputs[name].append(subprocess.check_output(command, text=True).splitlines()[-1])
    for name, lines in outputs.items():
        if options.measurement == "faults":
            print(f"{name}: {lines[0]}")
            continue
        if options.measurement == "start":
            print(f"{name}: {statistics.median(map(float, lines)):.2f} ms")
            continue
        seconds, cpu = (statistics.median(float(it.split()[at]) for it in lines) for at in (0, 1))
        print(f"{name}: {EMPTY_TASKS / seconds:.0f}/s, {cpu * 1000 / EMPTY_TASKS:.3f} ms CPU each")


if __name__ == "__main__":
    main()

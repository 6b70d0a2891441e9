"""Compares Althing's executor with Dask, Ray and loky, in turn.

    pip install 'dask[distributed]' loky numpy '.[pickle]'
    python3.14 -m venv ray && ray/bin/pip install ray numpy
    RAY_PYTHON=ray/bin/python python3 bench/executor.py

Ray has no build for Python 3.15, so it runs in the interpreter that `RAY_PYTHON` names.
Each has two warm worker processes on this machine. Althing's job is in an SQLite file.
Ray asks the metadata services of clouds, so all run in a network namespace, which needs root.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

import numpy as np
from namespaces import leave_the_network

WORKERS = 2
SMALL_CALLS = 10_000
ARRAY_CALLS = 100
ARRAY_BYTES = 50_000_000


class Tool(NamedTuple):
    """The fastest usual way to use one tool."""

    map: Callable[..., Any]
    share: Callable[[Any], Any]


@contextmanager
def althing_tool(resume: bool = False) -> Iterator[Tool]:
    import althing

    with (
        tempfile.TemporaryDirectory() as folder,
        althing.connect(f"sqlite:{folder}/jobs.db") as client,
        client.jobs("bench", slots=WORKERS, serializer="pickle", resume=resume) as pool,
    ):
        yield Tool(pool.map, pool.scatter)


@contextmanager
def dask_tool() -> Iterator[Tool]:
    from distributed import Client

    options = {"threads_per_worker": 1, "host": "127.0.0.1", "dashboard_address": "127.0.0.1:0"}
    with Client(n_workers=WORKERS, **options) as client:
        share = partial(client.scatter, broadcast=True, hash=False)
        yield Tool(lambda *call: client.gather(client.map(*call, pure=False)), share)


@contextmanager
def ray_tool() -> Iterator[Tool]:
    os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
    import ray

    def run(function: Callable[..., Any], *columns: Any) -> Any:
        remote = ray.remote(function)
        return ray.get([remote.remote(*row) for row in zip(*columns, strict=True)])

    with ray.init("local", num_cpus=WORKERS, include_dashboard=False):
        yield Tool(run, ray.put)


@contextmanager
def loky_tool() -> Iterator[Tool]:
    from loky import ProcessPoolExecutor

    with ProcessPoolExecutor(WORKERS) as pool:
        yield Tool(pool.map, lambda value: value)


TOOLS = {
    "Althing": althing_tool,
    "Althing with `resume`": partial(althing_tool, resume=True),
    "Dask": dask_tool,
    "Ray": ray_tool,
    "loky": loky_tool,
}


def measure(tool: Tool) -> tuple[float, float]:
    """Returns the rate of small calls, and the seconds for sharing and summing an array."""
    list(tool.map(lambda _: time.sleep(np.float64(0.1)), range(40)))
    start = time.monotonic()
    assert list(tool.map(lambda it: it + 1, range(SMALL_CALLS))) == [*range(1, SMALL_CALLS + 1)]
    rate = SMALL_CALLS / (time.monotonic() - start)

    array = np.random.default_rng(0).integers(1 << 32, size=ARRAY_BYTES // 8)
    expected = list(array.sum() + np.arange(ARRAY_CALLS))
    start = time.monotonic()
    shared = [tool.share(array)] * ARRAY_CALLS
    assert list(tool.map(lambda data, it: data.sum() + it, shared, range(ARRAY_CALLS))) == expected
    return rate, time.monotonic() - start


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--tools", nargs="+", choices=TOOLS, default=[*TOOLS])
    parser.add_argument("--only", choices=TOOLS, help="measure one tool once")
    options = parser.parse_args()
    leave_the_network()

    if options.only:
        with TOOLS[options.only]() as tool:
            figures = measure(tool)
        return print(*figures)
    # Each measurement has its own process, because the clients keep global state.
    rounds: dict[str, list[list[float]]] = {name: [] for name in options.tools}
    for name in options.tools * options.rounds:
        python = os.environ["RAY_PYTHON"] if name == "Ray" else sys.executable
        printed = subprocess.check_output([python, __file__, "--only", name], text=True)
        rounds[name].append([float(it) for it in printed.split()[-2:]])
    print("| Tool | Small calls a second | 100 calls on one array |\n|---|---:|---:|")
    for name, figures in rounds.items():
        rate, seconds = map(statistics.median, zip(*figures, strict=True))
        print(f"| {name} | {rate:,.0f} | {seconds:.2f} s |")


if __name__ == "__main__":
    main()

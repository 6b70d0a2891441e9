"""The installed wheel: its command, its stubs, the ring, and the samples of the manual."""

import inspect
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import psycopg
import pytest

import althing
import servers
import typed
from althing import aio, gossip
from althing.aio import gossip as aio_gossip
from servers import COMMAND
from support import TIMEOUT, samples

PAGES = [
    "README.md",
    "crates/python/README.md",
    "docs/reference/python.md",
    "docs/reference/tasks.md",
    "docs/concepts/leases.md",
]


@pytest.mark.parametrize("page", PAGES)
def test_the_samples_run(page: str, redis_url: str, tmp_path: Path) -> None:
    assert samples(page)
    for sample in samples(page):
        port = redis_url.rpartition(":")[2]
        sample = sample.replace("redis://localhost", redis_url).replace("6379", port)
        (tmp_path / "sample.py").write_text(sample)
        runner = ["-m", "pytest"] if "def test_" in sample else ["-W", "error"]
        command = [sys.executable, *runner, "sample.py"]
        for _ in range(2):
            ran = subprocess.run(
                command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT
            )
            assert (ran.returncode, ran.stderr) == (0, ""), sample + ran.stdout


def test_the_command_starts_a_cluster_that_python_uses(cluster_url: str) -> None:
    with althing.connect(cluster_url) as client, client.lock("shared"):
        locking = [COMMAND, "lock", "--engine", cluster_url, "--no-wait", "shared"]
        assert subprocess.run([*locking, "--", "true"], timeout=TIMEOUT).returncode == 10


def test_the_command_has_the_lab(tmp_path: Path) -> None:
    subprocess.run([COMMAND, "lab", "--save", tmp_path / "lab.html"], check=True, timeout=TIMEOUT)
    assert "WebAssembly" in (tmp_path / "lab.html").read_text()


def test_the_ring_agrees_with_the_command() -> None:
    keys, ring = [f"key-{number}" for number in range(50)], althing.Ring(["a", "b", "c"])
    command = [COMMAND, "ring", "owner", "--nodes", "a,b,c", "-o", "json"]
    printed = subprocess.check_output(command, input="\n".join(keys), text=True, timeout=TIMEOUT)
    assert [ring.owner(key) for key in keys] == [json.loads(it)["owner"] for it in printed.split()]
    zoned = althing.Ring([althing.Node(name, zone=name[0]) for name in ["x1", "x2", "y1"]])
    assert all("y1" in zoned.replicas(key, 2) for key in keys)
    assert althing.Ring([]).owner(b"key") is None
    with pytest.warns(UserWarning, match="for weights"):
        althing.Ring({"a": 1, "b": 2})
    with pytest.raises(althing.InvalidInput):
        althing.Ring(["a", "a"])


def test_the_stubs_match_the_module(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "mypy.stubtest", "althing._althing"]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def test_pyright_knows_the_result_of_a_task(tmp_path: Path) -> None:
    program = servers.folder_of("pyright") / "node_modules/pyright/index.js"
    (tmp_path / "typed.py").write_text(Path(typed.__file__).read_text())
    command = [servers.folder_of("nodejs") / "node", program, "--pythonpath", sys.executable]
    ran = subprocess.run([*map(str, command), "typed.py"], cwd=tmp_path, capture_output=True)
    assert ran.stdout.startswith(b"0 errors"), ran.stdout.decode()


def test_an_annotation_can_name_what_only_a_type_checker_imports(tmp_path: Path) -> None:
    source = """if True:
        from althing.tasks import Tasks
        Tasks.eager = True
        @Tasks("annotated").task(name="total", keep_result=60)
        def total(amounts: Sequence[Later]) -> Later:
            return sum(amounts)
        print(total.submit([1, 2]).result())
    """
    command = [sys.executable, "-B", "-c", source]
    assert subprocess.check_output(command, cwd=tmp_path, timeout=TIMEOUT) == b"3\n"


@pytest.mark.parametrize("name", aio.__all__ + gossip.__all__)
def test_aio_has_the_same_names_and_parameters(name: str) -> None:
    def surface(item: Any) -> dict[str, list[tuple[str, object]]]:
        members: list[tuple[str, Any]] = inspect.getmembers(item, inspect.isfunction) or [
            ("", item)
        ]
        return {
            key: [(it.name, it.default) for it in inspect.signature(value).parameters.values()]
            for key, value in members
            if not key.startswith("_")
        }

    blocking, twin = (althing, aio) if name in aio.__all__ else (gossip, aio_gossip)
    assert surface(getattr(twin, name)) == surface(getattr(blocking, name))


def test_the_example_handles_each_message_once(tmp_path: Path) -> None:
    example = Path(__file__).parents[1] / "examples/mail.py"
    command = [sys.executable, str(example), f"sqlite:{tmp_path}/shop.db"]
    outputs = [subprocess.check_output(command, text=True, timeout=TIMEOUT) for _ in range(2)]
    assert [it.count("fencing token") for it in outputs] == [3, 0]


def test_a_timeout_ends_the_commands_wait_for_locked_tables() -> None:
    with servers.postgres() as url, psycopg.connect(url) as database:
        command = [COMMAND, "--engine", url]
        subprocess.run([*command, "run", "a", "--", "true", ":::", "1"], check=True)
        listing = "SELECT tablename FROM pg_tables WHERE schemaname = 'public'"
        for (table,) in database.execute(listing).fetchall():
            database.execute(f"LOCK {table}")
        for line in ["job list", "job show a", "job delete a --dry-run", "kv get a"]:
            ran = subprocess.run([*command, *line.split(), "--timeout", "1s"], timeout=TIMEOUT)
            assert ran.returncode in (5, 6), line

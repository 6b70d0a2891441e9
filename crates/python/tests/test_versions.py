"""A job gives the results of its submitter's code and data, or an error."""

import subprocess
import sys
from pathlib import Path

import pytest

import althing
from support import TIMEOUT, line, running

FILES = {
    "main.py": """
import althing, logging, pathlib, sys, time, shop
def total(item): return shop.price(item) + 1000
def slow(item):
    while not pathlib.Path("log").read_text(): time.sleep(0.01)
    return total(item)
role, name, slots = sys.argv[1:]
pool = althing.connect("sqlite:jobs.db").jobs("prices", slots=int(slots))
if role != "submit":
    logging.basicConfig(filename="log")
    print("loaded", flush=True)
    while role == "late" and not pathlib.Path("edited").exists(): time.sleep(0.01)
    pool.work(eval(name))
with pool:
    print(set(pool.map(eval(name), range(20))))
""",
    "shop.py": """
from rates import TAX, FEES
def price(item, extra=4000): return 2000 + TAX + extra + sum(FEES)
def unrelated(): return 9000
""",
    "rates.py": "TAX = 3000\nFEES = []\nFEES.append(5000)\n",
}
# Only a differing hash names the function. That check also works between machines.
ANOTHER_FUNCTION = "another version of `"
MAIN = [sys.executable, "-B", "main.py"]


def write(folder: Path, raised: int = -1) -> None:
    for name, text in FILES.items():
        (folder / name).write_text(text.replace(str(raised), str(raised + 1)))


def submit(folder: Path, function: str, slots: int = 0) -> str:
    command = [*MAIN, "submit", function, str(slots)]
    ran = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=TIMEOUT)
    return ran.stdout or ran.stderr


@pytest.mark.parametrize(("function", "result"), [("total", 15000), ("shop.price", 14000)])
def test_a_worker_runs_no_other_version(function: str, result: int, tmp_path: Path) -> None:
    write(tmp_path)
    with running([*MAIN, "work", function, "1"], cwd=tmp_path):
        assert submit(tmp_path, function) == f"{{{result}}}\n"
        for raised in (1000 if function == "total" else 2000, 3000, 5000):
            write(tmp_path, raised)
            assert ANOTHER_FUNCTION in submit(tmp_path, function)
        write(tmp_path, 9000)
        assert submit(tmp_path, function) == f"{{{result}}}\n"


@pytest.mark.parametrize("raised", [1000, 3000, 4000])
def test_the_loaded_code_counts_and_not_its_file(raised: int, tmp_path: Path) -> None:
    write(tmp_path)
    with running([*MAIN, "late", "total", "1"], cwd=tmp_path, stdout=subprocess.PIPE) as worker:
        line(worker)
        write(tmp_path, raised)
        (tmp_path / "edited").touch()
        assert "another version" in submit(tmp_path, "total")


# Each `total` returns the 1000 of its own text or of `helper.py`, without naming what has it.
INDIRECT = {
    "branch": "N = 1000\nif N % 2:\n def h(): return 0\nelse:\n def h(): return 999 + 1\n"
    "def total(x): return h()",
    "loop": "N = 0\nfor _ in range(1000): N += 1\ndef total(x): return N",
    "dispatch": "import functools\n@functools.singledispatch\ndef h(x): ...\n"
    "@h.register\ndef _(x: int): return 1000\ndef total(x): return h(x)",
    "registry": "R = {}\ndef add(f): R['h'] = f\n@add\ndef h(): return 1000\n"
    "def total(x): return R['h']()",
    "getattr": "import helper\ndef total(x): return getattr(helper, 'h')()",
    "dynamic": "def total(x): return __import__('helper').h()",
    "global": "def init():\n global N\n N = 1000\ninit()\ndef total(x): return N",
    "subclass": "class B: ...\nclass D(B): n = 1000\ndef total(x): return B.__subclasses__()[0].n",
    "late": "def total(x):\n import helper\n return helper.h()",
    "package": "def total(x):\n from parts import outer\n return outer.h()",
}


@pytest.mark.parametrize("way", INDIRECT)
def test_code_that_a_function_reaches_indirectly_counts(way: str, tmp_path: Path) -> None:
    write(tmp_path)
    (tmp_path / "parts").mkdir()
    files = {
        "shop.py": INDIRECT[way],
        "helper.py": "def h(): return 1000",
        "parts/outer.py": "from .inner import h",
        "parts/inner.py": "from helper import h",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    with running([*MAIN, "work", "shop.total", "1"], cwd=tmp_path):
        assert submit(tmp_path, "shop.total") == "{1000}\n"
        for name, text in files.items():
            (tmp_path / name).write_text(text.replace("1000", "1001"))
        only_edits_show = way in ("dynamic", "global", "subclass")
        expected = "another version of /" if only_edits_show else ANOTHER_FUNCTION
        assert expected in submit(tmp_path, "shop.total")


def test_a_late_import_counts_as_it_is_loaded(tmp_path: Path) -> None:
    write(tmp_path)
    (tmp_path / "shop.py").write_text("__import__('helper')\n" + INDIRECT["late"])
    helper = tmp_path / "helper.py"
    helper.write_text("def h(): return 1000")
    command = [*MAIN, "late", "shop.total", "1"]
    with running(command, cwd=tmp_path, stdout=subprocess.PIPE) as worker:
        line(worker)
        helper.write_text("def h(): return 1001")
        (tmp_path / "edited").touch()
        assert "another version" in submit(tmp_path, "shop.total")


def test_an_edit_before_the_first_import_gives_no_result(tmp_path: Path) -> None:
    write(tmp_path)
    (tmp_path / "helper.py").write_text("def h(): return 1000")
    edit = "open('helper.py', 'a').write(' + 1')"
    (tmp_path / "shop.py").write_text(INDIRECT["late"].replace("import", f"{edit}; import"))
    assert "another version of `helper`" in submit(tmp_path, "shop.total", slots=1)


def test_a_stale_worker_leaves_the_job_to_the_submitter(tmp_path: Path) -> None:
    write(tmp_path)
    log = tmp_path / "log"
    log.write_text("The calls wait until this file has a line.")
    with running([*MAIN, "work", "slow", "1"], cwd=tmp_path):
        assert submit(tmp_path, "slow") == "{15000}\n"
        log.write_text("")
        write(tmp_path, 2000)
        assert submit(tmp_path, "slow", slots=1) == "{15001}\n"
        assert "another version" in log.read_text()
        write(tmp_path)
        assert submit(tmp_path, "slow") == "{15000}\n"


def test_no_key_turns_into_text(althing_client: althing.Client) -> None:
    with althing_client.jobs("keys") as pool:
        with pytest.raises(TypeError, match="the key 7"):
            pool.submit(len, [{"table": {7: 30}}])
        with pytest.raises(althing.TaskFailed, match="the key 2024"):
            pool.submit(dict, [(2024, 5)]).result(TIMEOUT)

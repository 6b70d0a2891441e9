"""What a process of the executor has loaded, and which kept results a later run may use."""

import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest

from support import TIMEOUT

START = """
import althing, os, sys
def executor(**options):
    return althing.connect("sqlite:jobs.db").jobs("job", slots=1, serializer="pickle", **options)
"""


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setenv("TMPDIR", str(tmp_path))


def run(source: str, *arguments: str) -> tuple[str, str]:
    """Returns the output and the warnings of a script."""
    command = [sys.executable, "-B", "-c", START + dedent(source), *arguments]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.strip(), ran.stderr


@pytest.mark.parametrize(
    "loading",
    [
        "SCALE = read()",
        "SCALE = numpy.array([read()])[0]",
        "_all = [{'scale': {read()}}]",
        "class Settings: scale = read()",
        "@dataclasses.dataclass(slots=True)\nclass Settings: scale: int\nMINE = Settings(read())",
        "def scale(value=read()): ...",
    ],
)
def test_a_kept_result_needs_the_same_data_in_the_modules(loading: str) -> None:
    module = "import dataclasses, numpy\nWORDS = set('abcdefg')\n"
    module += f"def read(): return int(open('scale').read())\n{loading}"
    Path("params.py").write_text(module)
    source = """
        import params
        def work(number):
            print("runs", end=" ", flush=True)
            return number * params.read()
        print(list(executor(resume=True).map(work, range(1, int(sys.argv[1])))))
        """
    Path("scale").write_text("1")
    assert run(source, "3") == ("runs runs [1, 2]", "")
    assert run(source, "4") == ("runs [1, 2, 3]", "`job` continues with 2 earlier results\n")

    Path("scale").write_text("100")
    output, warning = run(source, "4")
    assert output == "runs runs runs [100, 200, 300]"
    assert warning.startswith("`job` runs finished calls again, because this has changed: `params.")
    assert warning.count("\n") == 1


@pytest.mark.parametrize(
    ("module", "file"),
    [
        ("def get(): return importlib.import_module('code_').SCALE", "code_.py"),
        ("def get():\n import late\n return late.SCALE", "scale"),
        ("@functools.cache\ndef get(): return read()\nget()", "scale"),
        ("_open = open('scale')\ndef get(): return int(_open.read())", "scale"),
        ("def start(): vars(get)['it'] = read()\ndef get(): return get.it", "scale"),
    ],
)
def test_a_kept_result_needs_the_files_that_its_process_has_loaded(module: str, file: str) -> None:
    start = "import functools, importlib\ndef read(): return int(open('scale').read())\n"
    Path("params.py").write_text(f"{start}def start(): ...\n{module}")
    Path("late.py").write_text(f"{start}SCALE = read()")
    source = """
        import params
        print(executor(resume=True, initializer=params.start).submit(params.get).result())
        """

    def run_with(scale: int) -> tuple[str, str]:
        Path("scale").write_text(str(scale))
        Path("code_.py").write_text(f"SCALE = {scale}")
        return run(source)

    assert run_with(1) == ("1", "")
    assert run_with(1) == ("1", "`job` continues with 1 earlier results\n")
    output, warning = run_with(2)
    assert output == "2"
    assert warning.endswith(f"this has changed: {Path(file).absolute()}\n")


def test_a_table_of_settings_travels_and_a_modules_own_state_does_not() -> None:
    module = """
        SETTINGS = {"scale": 1}
        STATE = {"process": None}
        def work(settings=SETTINGS):
            STATE["process"] = STATE["process"] or __import__("os").getpid()
            return settings["scale"], STATE["process"]
        """
    Path("model.py").write_text(dedent(module))
    source = """
        import model
        model.work()
        with executor() as pool:
            for scale in 1, 2, 3:
                model.SETTINGS["scale"] = scale
                used, process = pool.submit(model.work).result()
                print(used, process == os.getpid(), end=" ")
        """
    assert run(source)[0] == "1 False 2 False 3 False"


def test_objects_that_refer_to_each_other_are_read_once() -> None:
    module = """
        class Node: ...
        GRAPH = [Node() for _ in range(40)]
        for node in GRAPH:
            node.neighbours = [it for it in GRAPH if it is not node]
        """
    Path("graph.py").write_text(dedent(module))
    source = "import graph; print(executor().submit(lambda: len(graph.GRAPH)).result())"
    assert run(source) == ("40", "")


def test_a_warning_names_an_import_that_a_reload_has_missed() -> None:
    Path("helper.py").write_text("def get(): return 1")
    Path("model.py").write_text("from helper import get")
    source = """
        import helper, importlib, model
        open("helper.py", "w").write("def get(): return 20")
        importlib.reload(helper)
        executor().submit(lambda: model.get()).result()
        """
    assert run(source)[1].startswith("`model.get` on ")


@pytest.mark.parametrize("initializer", ["model.start", "lambda it=model.start: it()"])
def test_an_initializer_outlasts_the_reload_of_its_module(initializer: str) -> None:
    module = "SCALE = None\ndef start():\n global SCALE\n SCALE = 10\ndef get(): return SCALE"
    Path("model.py").write_text(module)
    source = f"""
        import importlib, model
        with executor(initializer={initializer}) as pool:
            print(pool.submit(model.get).result(), end=" ")
            importlib.reload(model)
            print(pool.submit(model.get).result())
        """
    assert run(source) == ("10 10", "")


def test_a_line_says_why_no_kept_result_is_used() -> None:
    source = "print(executor(resume=True).submit(lambda it: it + {}, {}).result())"
    run(source.format(1, 1))
    assert "their function has changed" in run(source.format(2, 1))[1]
    assert "no call was equal" in run(source.format(2, 2))[1]


def test_joblib_resumes_with_many_results() -> None:
    source = """
        from joblib import Parallel, delayed
        with executor(resume=True).joblib():
            print(sum(Parallel()(delayed(abs)(it) for it in range(600))))
        """
    assert run(source) == ("179700", "")
    assert run(source) == ("179700", "`job` continues with 600 earlier results\n")


def test_a_warning_names_what_an_import_does_not_give() -> None:
    module = """
        SCALE = open("scale").read()
        CACHE = {}
        _model = None
        def plain(): return 1
        class Model:
            @property
            def size(self): return 1
        """
    Path("model.py").write_text(dedent(module))
    Path("scale").write_text("1")
    source = """
        import model
        model._model = model.Model()
        open("scale", "w").write("2")
        model.plain = lambda: 2
        model.Model.size = property(lambda self: 2)
        executor().submit(lambda: model.CACHE.update(one=1)).result()
        """
    assert run(source)[1].startswith("`model.Model`, `model.SCALE`, `model.plain` on ")


def test_the_initializer_runs_once_in_each_process() -> None:
    source = """
        import sqlite3
        factor, loaded = 2, {}
        def start(name):
            global database
            print("starts", end=" ", flush=True)
            database = sqlite3.connect(name)
            loaded["factor"] = factor
        def work(number):
            return database.execute("SELECT ?", [number * loaded["factor"]]).fetchone()[0]
        with executor(initializer=start, initargs=[":memory:"]) as pool:
            print(list(pool.map(work, [1, 2])), pool.submit(work, 3).result(), end=" ", flush=True)
            factor = 10
            print(pool.submit(lambda it: it(3), pool.scatter(work)).result(), end=" ", flush=True)
        with executor(initializer=int, initargs=["x"]) as pool:
            print(*pool.submit(abs, 1).exception().__notes__)
        """
    failure = "The initializer has failed, so the call has not started."
    assert run(source) == (f"starts [2, 4] 6 starts 30 {failure}", "")


def test_an_array_that_no_call_needs_is_freed() -> None:
    source = """
        import numpy, pathlib
        def count():
            return sum(it.stat().st_size > 10**6 for it in pathlib.Path().glob("*/*"))
        with executor() as pool:
            arrays = [numpy.full(200_000, it) for it in range(8)]
            for array in arrays:
                pool.submit(len, array).result()
            print(count())
            del array, arrays
            print(count())
        """
    assert run(source)[0].split() == ["1", "0"]

"""The executor in a real Jupyter kernel."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from jupyter_client.manager import start_new_kernel

import edits
from support import TIMEOUT, eventually, in_thread

CONNECT = 'pool = althing.connect("sqlite:notebook.db").jobs("cells", serializer="pickle")'
CELLS = f"""
import althing, collections, functools, math, pathlib, time, numpy as np, pandas as pd
from sklearn.linear_model import Ridge
from sklearn.model_selection import GridSearchCV
{CONNECT}
def run(function, *args): return pool.submit(function, *args).result()
def echo(value): return run(lambda it: it, value)

assert list(pool.map(lambda it: it + 1, [1, 2])) == [2, 3]
assert run(functools.partial(pow, 2), 5) == 32
assert math.isnan(echo(math.nan))
for value in np.int64(3), pathlib.Path("a"), {{(1, 2): 3, 7: 30}}, collections.Counter("aab"):
    assert (echo(value), type(echo(value))) == (value, type(value))

large = np.random.default_rng(0).random((625_000, 10))
assert run(np.sum, large) == large.sum()
for array in large[:3], large[:62_500], large[:62_500].T, large[:, 1]:
    assert np.array_equal(echo(array), array)
frame = pd.DataFrame(large[:50_000]).assign(text="a")
assert echo(frame).equals(frame)

x, y = large[:100, 1:], large[:100, 0]
assert np.allclose(run(Ridge().fit, x, y).predict(x), Ridge().fit(x, y).predict(x))
search = GridSearchCV(Ridge(), {{"alpha": [0.1, 1, 10]}})
local = search.fit(x, y).cv_results_["mean_test_score"]
with pool.joblib():
    assert np.allclose(search.fit(x, y).cv_results_["mean_test_score"], local)

assert type(pool.submit({{}}.pop, 1).exception()) is KeyError
assert run(sum, [pool.submit(abs, it) for it in (-1, -2)]) == 3

factor = 2
def scale(number): return number * factor
class Point:
    def size(self): return factor
assert run(scale, 5) == 10 and type(run(Point)) is Point

factor = 3
assert run(scale, 5) == 15 and Point().size() == run(Point().size) == 3

def scale(number): return -number
{CONNECT}
assert run(scale, 5) == -5

plain = althing.connect("mem:").jobs("plain", slots=1)
plain.submit(time.sleep, 1)
earlier = plain.submit(scale, 5)

def scale(number): return 100 * number
assert (plain.submit(scale, 5).result(), earlier.result()) == (500, -5)
"""


@pytest.fixture
def kernel(tmp_path: Path) -> Iterator[Any]:
    variables = os.environ | {"IPYTHONDIR": str(tmp_path)}
    manager, client = start_new_kernel(TIMEOUT, "python3", cwd=tmp_path, env=variables)
    yield manager, client
    client.stop_channels()
    manager.shutdown_kernel(now=True)


def test_cells_run_again_and_after_an_interrupt(kernel: Any, tmp_path: Path) -> None:
    manager, client = kernel
    shown: list[Any] = []

    def run(cell: str) -> str:
        reply = client.execute_interactive(cell, output_hook=shown.append, stop_on_error=False)
        return "\n".join(reply["content"].get("traceback", []))

    for cell in CELLS.split("\n\n"):
        assert not run(cell)
    assert not run("list(pool.map(abs, range(40), progress=True))")
    assert "jupyter.widget-view" in str(shown)
    assert "40/40" in str(shown)

    def interrupt() -> None:
        eventually((tmp_path / "started").exists)
        os.kill(manager.provisioner.pid, signal.SIGINT)

    # Python drops an interrupt that arrives in a finalizer, such as that of the bar above.
    assert not run("import gc; gc.collect()")
    in_thread(interrupt)
    endless = "lambda _: pathlib.Path('started').touch() or time.sleep(600)"
    assert "KeyboardInterrupt" in run(f"list(pool.map({endless}, range(99)))")
    assert not run("assert run(abs, -1) == 1")


def test_the_executor_equals_the_notebook_after_each_kind_of_edit(tmp_path: Path) -> None:
    edits.make_all(tmp_path, "slots=1")

"""Makes edits beside a real Jupyter kernel, and compares its results with those of its executor.

`machines/sshd.sh` runs it as a script.
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from jupyter_client.manager import start_new_kernel

FILES = {
    "shapes/__init__.py": "",
    "shapes/base.py": "UNIT = 100\nclass Base:\n    def inherited(self): return 101\n",
    "lazy.py": "def late(): return 102\n",
    "params.json": '{"scale": 103}',
    "weights.csv": "104,1",
    "model.py": """
import dataclasses, enum, functools, json, pathlib, numpy
from shapes import base
from shapes.base import UNIT, Base
HERE = pathlib.Path(__file__).parent
RATE = 105
SEED = 106
TABLE = {"key": [107]}
DERIVED = RATE * 2
PARAMS = json.loads((HERE / "params.json").read_text())
WEIGHTS = numpy.loadtxt(HERE / "weights.csv", delimiter=",")
def doubled(function):
    @functools.wraps(function)
    def wrapper(): return 108 + function()
    return wrapper
def plain(): return 109
def operator(one=7): return one + 3
def default(value=110): return value
@doubled
def decorated(): return 111
@functools.cache
def cached(): return 112
anonymous = lambda: 113
def imports():
    import lazy
    return lazy.late()
class Level(enum.Enum):
    HIGH = 114
@dataclasses.dataclass
class Options:
    depth: int = 115
class Model(Base):
    limit = 116
    def __init__(self): self.state = 117
    def method(self): return 118
    @staticmethod
    def static(): return 119
    @classmethod
    def of_class(cls): return 120
    @property
    def size(self): return 121
    class Inner:
        def nested(self): return 122
""",
}
VALUES = """
def values(_):
    it = model.Model()
    return [
        model.UNIT, model.base.UNIT, it.inherited(), model.imports(), model.PARAMS,
        model.WEIGHTS.tolist(),
        model.RATE, model.SEED, model.TABLE, model.DERIVED, model.plain(), model.operator(),
        model.default(), model.decorated(), model.cached(), model.anonymous(),
        model.Level.HIGH.value, model.Options().depth, it.limit, it.state, it.method(), it.static(),
        it.of_class(), it.size, it.Inner().nested(), getattr(model, "added", int)(), offset,
    ]
"""
RELOAD = "importlib.reload(model)"


class Edit(NamedTuple):
    kind: str
    file: str = ""
    old: str = ""
    new: str = ""
    cell: str = ""
    """What the person runs after it. Otherwise `%autoreload` acts."""


EDITS = [
    Edit("a function", "model.py", "109", "209"),
    Edit("an operator", "model.py", "one + 3", "one * 3"),
    Edit("a method", "model.py", "118", "218"),
    Edit("a static method", "model.py", "119", "219"),
    Edit("a class method", "model.py", "120", "220"),
    Edit("a property", "model.py", "121", "221"),
    Edit("a constructor", "model.py", "117", "217"),
    Edit("a nested class", "model.py", "122", "222"),
    Edit("a class attribute", "model.py", "116", "216"),
    Edit("a base class in a package", "shapes/base.py", "101", "201"),
    # IPython itself misses some edits, unless the module is reloaded.
    Edit("a decorator", "model.py", "108", "208", RELOAD),
    Edit("a field of a dataclass", "model.py", "115", "215", RELOAD),
    Edit("a default argument", "model.py", "110", "210"),
    Edit("a decorated function", "model.py", "111", "211"),
    Edit("a cached function", "model.py", "112", "212"),
    Edit("a lambda", "model.py", "113", "213"),
    Edit("an enum", "model.py", "114", "214"),
    Edit("a new function", "model.py", "def plain", "def added(): return 1\ndef plain"),
    Edit("a constant", "model.py", "105", "205"),
    Edit("an item of a table", "model.py", "107", "207"),
    Edit("a constant of another module", "shapes/base.py", "100", "200"),
    Edit("a module that a function imports", "lazy.py", "102", "202"),
    Edit("a file of parameters", "params.json", "103", "203", RELOAD),
    Edit("a file of numbers", "weights.csv", "104", "204", RELOAD),
    Edit("a constant that a cell sets", cell="model.SEED = numpy.int64(206)"),
    Edit("a variable of the notebook", cell="offset = 1"),
    Edit("a new import", "params.json", "203", "303", "del sys.modules['model']; import model"),
]


@contextmanager
def kernel_in(folder: Path) -> Iterator[Callable[[str], str]]:
    """Yields a function that runs a cell, and returns what that prints."""
    variables = os.environ | {"IPYTHONDIR": str(folder)}
    manager, client = start_new_kernel(60, "python3", cwd=folder, env=variables)

    def run(cell: str) -> str:
        shown: list[dict[str, dict[str, str]]] = []
        reply = client.execute_interactive(cell, output_hook=shown.append)
        assert reply["content"]["status"] == "ok", "\n".join(reply["content"]["traceback"])
        return "".join(message["content"].get("text", "") for message in shown)

    try:
        yield run
    finally:
        client.stop_channels()
        manager.shutdown_kernel(now=True)


def make_all(folder: Path, options: str) -> None:
    """`options` are further arguments of the executor."""
    for name, text in FILES.items():
        (folder / name).parent.mkdir(exist_ok=True, parents=True)
        (folder / name).write_text(text)

    with kernel_in(folder) as run:
        run("%load_ext autoreload\n%autoreload 2\nimport althing, importlib, model, numpy, sys")
        run(f'pool = althing.connect("mem:").jobs("edits", serializer="pickle", {options})')
        run(f"offset = 0{VALUES}")

        before = ""
        for edit in [Edit("nothing"), *EDITS]:
            if edit.file:
                file = folder / edit.file
                # Python's cache of compiled files counts whole seconds.
                later = file.stat().st_mtime + 2
                file.write_text(file.read_text().replace(edit.old, edit.new))
                os.utime(file, (later, later))
            run(edit.cell or "pass")

            own = run("print([values(0)] * 2)")
            assert own != before, f"the notebook misses {edit.kind}"
            assert (mapped := run("print(list(pool.map(values, range(2))))")) == own, (edit, mapped)
            before = own
        run("pool.shutdown()")


if __name__ == "__main__":
    make_all(Path(sys.argv[1]), sys.argv[2])
    print(len(EDITS), "edits")

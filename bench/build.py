"""Measures the first builds that the README asks for, each in an empty target folder.

python3 bench/build.py
"""

import os
import re
import resource
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from figures import RESULTS

ROOT = Path(__file__).resolve().parents[1]


def main() -> None:
    subprocess.run(["cargo", "fetch", "--locked"], cwd=ROOT, check=True)
    for line, result, command in [
        ("cargo run -- version", "target", "target/debug/althing"),
        ("cargo install --locked --git ADDRESS althing-cli", "installed", "installed/bin/althing"),
    ]:
        with tempfile.TemporaryDirectory() as folder:
            minutes = build(line, Path(folder)) / 60
            run_first_job(Path(folder, command), Path(folder))
            size = subprocess.check_output(["du", "-sh", "--si", Path(folder, result)], text=True)
        row = {"Command": f"`{line}`", "Processor time": f"{minutes:.0f} min"}
        RESULTS.add(row | {"Result": re.sub(r"([MG])\s.*", r" \1B", size.strip())})


def build(line: str, folder: Path) -> float:
    """Returns the processor time. A user has none of a contributor's variables."""
    variables = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("CARGO_PROFILE_", "CARGO_INCREMENTAL"))
    }
    variables["CARGO_TARGET_DIR"] = str(folder / "target")
    variables["CARGO_INSTALL_ROOT"] = str(folder / "installed")

    words = line.replace("ADDRESS", ROOT.as_uri()).split()
    before = processor_seconds()
    subprocess.run(words, cwd=ROOT, env=variables, stdout=subprocess.DEVNULL, check=True)
    return processor_seconds() - before


def run_first_job(command: Path, folder: Path) -> None:
    """Checks the result as the README does, outside the checkout and with nothing configured."""
    names = sorted(path.name for path in ROOT.glob("LICENSE-*"))
    for name in names:
        shutil.copy(ROOT / name, folder)
    variables = {"HOME": str(folder), "PATH": os.environ["PATH"]}
    words = [str(command), "run", "wc", "-l", ":::", *names]

    printed = subprocess.check_output(words, cwd=folder, env=variables, text=True)
    counts = [f"{len((folder / name).read_text().splitlines())} {name}" for name in names]
    assert counts
    assert [line.strip() for line in printed.splitlines()] == counts, printed
    print(f"{command} printed:\n{printed}", file=sys.stderr)


def processor_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


if __name__ == "__main__":
    main()

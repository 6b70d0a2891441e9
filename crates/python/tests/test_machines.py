"""The executor on hosts without a shared disk, with a real sshd and a real Slurm."""

import subprocess
import sys
from pathlib import Path

import pytest

from servers import COMMAND, folder_of
from support import REPOSITORY, TESTS


@pytest.mark.timeout(600)
@pytest.mark.parametrize("server", ["sshd", "slurm"])
def test_it_starts_its_workers(server: str, tmp_path: Path) -> None:
    folder_of("sshd")
    folder_of(server)
    packages = [it for it in sys.path if it.endswith("site-packages")]
    path = ":".join(f"/srv/{number}" for number, _ in enumerate(packages, 2))
    python = Path(sys.executable).resolve().relative_to(Path(sys.base_prefix).resolve())
    start = f"export PYTHON='env PYTHONPATH={path} /srv/1/{python}'\n"
    start += f"TESTS=/srv/{len(packages) + 2}\n"
    script = tmp_path / "script"
    script.write_text(start + (TESTS / "machines" / f"{server}.sh").read_text())
    command = [f"{REPOSITORY}/crates/testbed/hosts.sh", COMMAND, str(script), sys.base_prefix]
    command += [*packages, str(TESTS)]
    ran = subprocess.run(command, stderr=subprocess.PIPE, text=True, timeout=500)
    assert ran.returncode == 0, ran.stderr

"""Today's workers finish the tasks that the releases have stored, and find their results."""

import gzip
import json
import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from support import REPOSITORY, TIMEOUT

FIXTURES = REPOSITORY / "crates/cli/tests/released"
CHECK = """
import json, sys, time
import althing, kept, shop, site_tasks

facts = json.loads(sys.argv[1])
assert shop.tasks.flow(facts["sqlite tasks"]["flow"]).result(30) == 10
assert kept.total.submitted("open").result(30) == 11
assert kept.divide.submitted("done").result(30) == 2
try:
    sys.exit(f"it has returned {kept.divide.submitted('failed').result(30)}")
except althing.TaskFailed as error:
    assert "ZeroDivisionError" in str(error), error

assert site_tasks.double.get_result(facts["sqlite tasks"]["done of Django"]).return_value == 6
waiting = site_tasks.double.get_result(facts["sqlite waiting of Django"])
while not waiting.is_finished:
    time.sleep(0.05)
    waiting.refresh()
assert waiting.return_value == 8
"""


@pytest.mark.parametrize("release", ["53f0baca", "2974415f"])
def test_results_flows_and_the_tasks_of_django_go_on(release: str, tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "engine.db")) as file:
        file.executescript(
            gzip.decompress((FIXTURES / release / "sqlite.sql.gz").read_bytes()).decode()
        )
    facts = json.loads((FIXTURES / release / "facts.json").read_text())
    variables = os.environ | {"ALTHING_ENGINE": f"sqlite:{tmp_path}/engine.db"}
    python = [sys.executable, "-B"]

    work = [*python, "-m", "althing.worker", "kept", "site_tasks", "--slots", "1"]
    with subprocess.Popen(work, cwd=FIXTURES / "recorder", env=variables) as worker:
        try:
            check = [*python, "-c", CHECK, json.dumps(facts)]
            subprocess.run(
                check, cwd=FIXTURES / "recorder", env=variables, check=True, timeout=TIMEOUT
            )
        finally:
            worker.terminate()

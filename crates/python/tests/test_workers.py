"""The suite of workers. It runs each "yes" in the table of `crates/work/README.md`."""

import json
import re
import signal
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import servers
from front_ends import FRONT_ENDS, FrontEnd
from support import REPOSITORY, TIMEOUT, eventually

# The seconds for which a row waits for something that must not happen.
BRIEFLY = 1


def stop(end: FrontEnd) -> None:
    end.start()
    # `timeout` sends its signal twice.
    first = time.monotonic()
    end.process.terminate()
    time.sleep(0.02)
    if time.monotonic() - first < 0.05:
        end.process.terminate()
    time.sleep(2 * BRIEFLY)
    end.touch("finish")
    end.await_stop()
    assert end.log() == ["start aa", "done"]


def second_signal(end: FrontEnd) -> None:
    end.start()
    while "interrupted" not in end.log():
        assert end.process.poll() is None or "interrupted" in end.log()
        end.process.terminate()
        time.sleep(2 * BRIEFLY)
    _assert_given_back(end)


def grace(end: FrontEnd) -> None:
    end.start(grace=1)
    end.process.terminate()
    _assert_given_back(end)


def _assert_given_back(end: FrontEnd) -> None:
    end.await_stop()
    assert end.log() == ["start aa", "interrupted"]
    if end.source == "queue":
        assert [it.attempts for it in end.queue.peek()] == [0, 0]


def lost_lease(end: FrontEnd) -> None:
    end.start(lease=4)
    end.engine.send_signal(signal.SIGSTOP)
    eventually(lambda: not end.is_locked("busy"))


def cancel(end: FrontEnd) -> None:
    end.start(lease=8)
    if end.source == "queue":
        end.queue.pause()
        end.queue.purge()
    else:
        end.run("althing job cancel work")
    eventually(lambda: not end.is_locked("busy"))


def time_limit(end: FrontEnd) -> None:
    end.start(limit=2)
    eventually(lambda: end.log()[:3] == ["start aa", "interrupted", "start aa"])
    if end.source == "queue":
        eventually(lambda: "time limit" in str(end.peek("first").get("last_attempt")))


def panic(end: FrontEnd) -> None:
    end.touch("panic", "finish")
    end.start(lease=5)
    end.await_line("done")


def escaped_child(end: FrontEnd) -> None:
    end.touch("escape")
    end.start(limit=3, lease=10)
    end.await_line("child starts")
    if end.source == "lock":
        end.process.terminate()
        end.await_line("child is asked")
        time.sleep(BRIEFLY)
        assert end.process.poll() is None, "it holds the lock while the child runs"
        end.process.kill()
        eventually(lambda: not end.is_locked("child"))
    else:
        eventually(lambda: end.log().count("start aa") > 1)
        assert "child is asked" in end.log()
        eventually(lambda: not end.is_locked("child"))


def stored_policy(end: FrontEnd) -> None:
    end.queue.create()
    end.run("althing queue policy work --attempts 7 --backoff 10ms")
    end.touch("fail")
    end.start()
    eventually(lambda: end.queue.counts().dead == 2)
    assert end.log().count("start aa") == 14
    record = end.peek("first")["last_attempt"]
    assert record["number"] == 7
    assert ("no luck" if end.column == "Rust task" else "Traceback") in record["error"]


def unknown_task(end: FrontEnd) -> None:
    end.queue.put({"task": "newer", "args": [], "kwargs": {}}, id="newer")
    end.touch("finish")
    end.start()
    eventually(lambda: end.queue.counts().done == 2)
    end.process.terminate()
    end.await_stop()
    eventually(
        lambda: (
            (it := end.peek("newer"))
            and (it["attempts"], it["last_attempt"]["task"]) == (0, "newer")
        )
    )


def outage(end: FrontEnd) -> None:
    if end.source == "schedule":
        # A tick was missed, and the next is far away. The outage outlasts the lease.
        rarely = {"expression": "0 0 29 2 *", "zone": "UTC", "passed": 1_600_000_000}
        end.client.kv.put("althing/schedules/work", json.dumps(rarely))
        end.start(cron=rarely["expression"], lease=2)
    else:
        end.start()
    end.engine.kill()
    time.sleep(3)
    end.start_engine()
    end.touch("finish")
    eventually(lambda: end.log().count("done") == (2 if end.source in ("queue", "job") else 1))
    assert "interrupted" not in end.log()


def drain(end: FrontEnd) -> None:
    def listed() -> list[str]:
        time.sleep(0.3)
        return end.run("althing worker -o raw").split("\t")

    end.start()
    eventually(lambda: listed()[1:2] == ["working"])
    assert listed()[4].startswith(f"{end.source} work")
    end.run(f"althing worker drain {listed()[0]}")
    eventually(lambda: listed()[1:2] == ["draining"])
    if end.source == "queue":
        eventually(lambda: end.peek("first").get("last_attempt", {}).get("number") == 1)
    end.touch("finish")
    if end.column == "`run`":
        # It goes on printing the results of other workers.
        end.await_line("done")
        time.sleep(BRIEFLY)
    else:
        assert end.process.wait(TIMEOUT) == 0
    assert end.log() == ["start aa", "done"]


def promised(row: str) -> list[str]:
    """Returns the columns of `row` that say "yes". Any other must name a reason."""
    page = (REPOSITORY / "crates/work/README.md").read_text()
    lines = [
        line.strip("| ").split(" | ") for line in page.partition("## Front ends")[2].splitlines()
    ]
    table = {line[0].lower(): line[1:] for line in lines}
    assert table["rule"] == list(FRONT_ENDS)
    cells = dict(zip(FRONT_ENDS, table[row], strict=True))
    assert all(it == "yes" or re.search(rf"\n{it}\. ", page) for it in cells.values())
    return [column for column, cell in cells.items() if cell == "yes"]


ROWS = [stop, second_signal, grace, lost_lease, cancel, time_limit, panic, escaped_child]
ROWS += [stored_policy, unknown_task, outage, drain]


@pytest.mark.parametrize("row", ROWS)
def test_each_front_end_follows_the_rule(row: Callable[[FrontEnd], None], tmp_path: Path) -> None:
    def run(index: int, column: str) -> Exception | None:
        end = FrontEnd(column, tmp_path / str(index))
        try:
            with end:
                end.prepare()
                row(end)
        except Exception as error:
            error.add_note(f"{column}: {end.log()[:10]}")
            return error
        return None

    for need in ("examples", "redis"):
        servers.folder_of(need)
    columns = promised(row.__name__.replace("_", " "))
    assert columns
    # The cells mostly wait.
    with ThreadPoolExecutor(len(columns)) as pool:
        errors = [it for it in pool.map(run, range(len(columns)), columns) if it]
    if errors:
        raise ExceptionGroup("front ends break the rule", errors)


def test_a_silent_worker_does_not_pass_for_a_drained_one(tmp_path: Path) -> None:
    with FrontEnd("`work`", tmp_path / "worker") as end:
        end.prepare()
        end.start()
        eventually(lambda: end.run("althing worker -o raw"))
        name = end.run("althing worker -o raw").split()[0]
        end.process.send_signal(signal.SIGSTOP)
        end.callback(end.process.send_signal, signal.SIGCONT)
        with pytest.raises(subprocess.CalledProcessError, match="exit status 6"):
            end.run(f"althing worker drain {name} --wait")
        end.process.send_signal(signal.SIGCONT)
        end.touch("finish")
        assert end.process.wait(TIMEOUT) == 0

"""Althing and Python's `sqlite3`, which is another copy of SQLite, have one file open."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest

import althing
from support import TIMEOUT, eventually, in_thread, line, script

journal_modes = pytest.mark.parametrize("mode", ["wal", "delete"])


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "shop.db"


def open_shop(file: Path, mode: str = "") -> sqlite3.Connection:
    database = sqlite3.connect(file, timeout=TIMEOUT, isolation_level=None)
    database.execute(f"PRAGMA journal_mode{mode and '='}{mode}")
    database.execute("CREATE TABLE IF NOT EXISTS orders (note TEXT)")
    return database


def order(database: sqlite3.Connection) -> None:
    database.execute("INSERT INTO orders VALUES (?)", ["o" * 300])


def elsewhere(file: Path, statement: str, timeout: float = TIMEOUT) -> str:
    """Returns the first row that another process gets, or its error."""
    source = """if True:
        import sqlite3, sys
        database = sqlite3.connect(sys.argv[1], timeout=float(sys.argv[3]))
        try:
            print(*database.execute(sys.argv[2]).fetchone() or [])
        except sqlite3.Error as error:
            print(error)
        database.close()
        """
    command = [sys.executable, "-c", source, str(file), statement, str(timeout)]
    return subprocess.check_output(command, text=True, timeout=2 * TIMEOUT).strip()


def state(file: Path) -> str:
    return elsewhere(file, "SELECT *, (SELECT count(*) FROM orders) FROM pragma_integrity_check")


def descriptors(file: Path, suffix: str = "") -> int:
    """Counts those of the process on the database and its logs, or on the one with `suffix`."""
    count = 0
    for link in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            count += os.readlink(link).startswith(f"{file}{suffix}")
    return count


@journal_modes
def test_both_write_at_once(file: Path, mode: str) -> None:
    with closing(open_shop(file, mode)) as database, althing.connect(f"sqlite:{file}") as client:
        mail, orders = client.queue("mail"), 0
        sending = in_thread(lambda: [mail.put("m" * 300) for _ in range(300)])
        while not sending.done():
            order(database)
            orders += 1
            # SQLite's write lock is not fair, so a loop without a pause would starve Althing.
            with suppress(TimeoutError):
                sending.result(0.001)
        assert (len(sending.result()), mail.counts().ready) == (300, 300)
    assert state(file) == f"ok {orders}"


def test_the_application_opens_the_file_for_each_request(file: Path) -> None:
    with althing.connect(f"sqlite:{file}") as client:
        for _ in range(3):
            with client.lock("report", wait=TIMEOUT), closing(open_shop(file)) as database:
                order(database)
            # A backup with `shutil.copy` drops the POSIX locks like this.
            file.read_bytes()
            state(file)
    assert state(file) == "ok 3"


@journal_modes
@pytest.mark.parametrize("event", ["close", "fork"])
def test_commits_survive_when_althing_closes_the_file(file: Path, mode: str, event: str) -> None:
    with closing(open_shop(file, mode)) as database, althing.connect(f"sqlite:{file}") as client:
        order(database)
        database.execute("BEGIN IMMEDIATE")
        if event == "close":
            client.close()
        elif child := os.fork():
            os.waitpid(child, 0)
        else:
            os._exit(0)
        eventually(lambda: descriptors(file, "-wal") == 1)
        assert elsewhere(file, "BEGIN IMMEDIATE", 0) == "database is locked"
        database.execute("COMMIT")
        for orders in (2, 3):
            order(database)
            assert state(file) == f"ok {orders}"


def test_a_failed_connect_leaves_the_applications_transaction_its_lock(file: Path) -> None:
    with closing(open_shop(file, "delete")) as database:
        database.execute("BEGIN IMMEDIATE")
        with pytest.raises(althing.Unreachable, match="transaction that this program"):
            althing.connect(f"sqlite:{file}")
        assert elsewhere(file, "BEGIN IMMEDIATE", 0) == "database is locked"


def test_kept_descriptors_are_reused_and_finally_closed(file: Path) -> None:
    def use_once() -> None:
        with althing.connect(f"sqlite:{file}") as client:
            client.kv.put("key", "value")
            assert client.kv.get("key")

    with closing(open_shop(file, "wal")):
        for _ in range(20):
            use_once()
        # The application has three, and Althing keeps those of the database and the index.
        eventually(lambda: descriptors(file) == 5)
    use_once()
    eventually(lambda: descriptors(file) == 0)


@pytest.mark.parametrize("fork", ["os.fork", "ctypes.PyDLL(None).fork"])
def test_a_child_keeps_no_lock_of_its_dead_parent(file: Path, name: str, fork: str) -> None:
    source = f"""
        import ctypes, sqlite3
        client = althing.connect(url)
        database = sqlite3.connect(url.removeprefix("sqlite:"))
        database.execute("CREATE TABLE orders (note TEXT)")
        if {fork}() == 0:
            print("forked")
            os.read(0, 1)
            client.kv.put("child", "")
            print("written")
            os._exit(0)
        client.kv.put("parent", "")
        os._exit(0)
        """
    with script(source, f"sqlite:{file}", name) as parent:
        assert (line(parent), parent.wait(TIMEOUT)) == ("forked", 0)
        # This needs the file without any other lock.
        assert elsewhere(file, "PRAGMA journal_mode=delete") == "delete"
        assert parent.communicate("x", TIMEOUT)[0] == "written\n"
    with althing.connect(f"sqlite:{file}") as client:
        assert [entry.key for entry in client.kv.list("")] == ["child", "parent"]


def test_the_hint_for_a_damaged_file_keeps_the_file(file: Path) -> None:
    file.write_text("Dear Ann, " * 200)
    with pytest.raises(althing.ServerError, match=r"`\.recover` of `sqlite3` on the copy"):
        althing.connect(f"sqlite:{file}")

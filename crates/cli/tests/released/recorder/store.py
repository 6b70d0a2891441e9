"""Lets the release in PATH and PYTHONPATH store unfinished work. `record.sh` calls it.

What a test must know beyond this script is in the file `facts.json` of the release.
"""

import gzip
import json
import os
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

RELEASES = ["1db41da", "e89c7d97", "595b72c4", "53f0baca", "2974415f"]
BROKERS = ["nats", "rabbitmq", "kafka"]
SHOP = "http://shop.test"
COMMIT, FOLDER = sys.argv[1], Path(sys.argv[2]).resolve()
facts: dict[str, object] = {}


def since(release: str) -> bool:
    return RELEASES.index(COMMIT) >= RELEASES.index(release)


def sh(line: str, *, given: str = "", check: bool = True) -> str:
    done = subprocess.run(line, shell=True, input=given, capture_output=True, text=True, timeout=90)
    if check and done.returncode:
        sys.exit(f"{line}: {done.returncode}: {done.stderr}")
    return done.stdout


def python(code: str) -> str:
    return sh(f"{sys.executable} -B -", given=code)


def wait_until(is_so: Callable[[], object]) -> None:
    for _ in range(300):
        if is_so():
            return
        time.sleep(0.2)
    raise TimeoutError


def wait_for_success(line: str) -> None:
    wait_until(lambda: sh(f"{line} > /dev/null && echo ok", check=False))


@contextmanager
def running(line: str, end: signal.Signals = signal.SIGTERM) -> Iterator[None]:
    with subprocess.Popen(f"exec {line} > /dev/null 2>> log", shell=True) as process:
        try:
            yield
        finally:
            process.send_signal(end)


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def archive(name: str) -> None:
    sh(f"tar --numeric-owner -czf {FOLDER}/{name}.tar.gz -C {name} .")


def compress(name: str, content: bytes) -> None:
    (FOLDER / f"{name}.gz").write_bytes(gzip.compress(content, mtime=0))


def sql(url: str, script: str) -> str:
    if url.startswith("postgres"):
        return sh(f"psql -XqAt --set=ON_ERROR_STOP=1 {url}", given=script)
    if url.startswith("mysql"):
        return sh(
            f"mariadb --no-defaults -h127.0.0.1 -P{urlsplit(url).port} -uroot app", given=script
        )
    with closing(sqlite3.connect(url.removeprefix("sqlite:"))) as file:
        file.executescript(script)
    return ""


@contextmanager
def node(name: str, options: str = "") -> Iterator[str]:
    """Runs a server of one node until it crashes, and saves its folder."""
    client, peer = free_address(), free_address()
    addresses = f"--listen-client {client} --listen-peer {peer} --initial-cluster n1={peer}"
    with running(f"althing serve --name n1 --data {name} {addresses} {options}", signal.SIGKILL):
        wait_for_success(f"althing health --endpoints {client}")
        yield client
    archive(name)


def store_server(consensus: str) -> None:
    """Leaves a snapshot and a log behind it, with history, a lease, a role and a user."""
    with node(consensus, f"--consensus {consensus} --snapshot-entries 20") as endpoint:
        althing = f"althing --endpoints {endpoint} --timeout 1m"
        for number in range(1, 31):
            sh(f"{althing} kv put count {number}")
        sh(f"{althing} compact 10 && {althing} kv put gone 1 && {althing} kv del gone")
        sh(f"{althing} kv put leased yes --lease $({althing} lease grant 1000h)")
        sh(f"{althing} role add reader && {althing} role grant-permission reader read count")
        for user, role in [("root", "root"), ("ann", "reader")]:
            sh(f"{althing} user add {user} --new-password-file password")
            sh(f"{althing} user grant-role {user} {role}")
        sh(f"{althing} auth enable")
        sh(f"{althing} --user root --password-file password snapshot save {consensus}.backup")
    compress(f"{consensus}.backup", Path(f"{consensus}.backup").read_bytes())


def store_lock(engine: str) -> None:
    """Leaves a lock whose holder has crashed."""
    holder = "echo $ALTHING_LOCK_TOKEN > token; kill -9 $PPID"
    sh(f"althing lock report --ttl 4s -- sh -c '{holder}'", check=False)
    facts[f"{engine} token"] = int(Path("token").read_text())


def store_messages(engine: str) -> None:
    """Leaves a message in each state, and many that one crashed consumer has held."""
    send = "althing queue send mail"
    sh(f"{send} done --id done && althing queue receive mail --wait 30s")
    sh(f"{send} dead --id dead && althing queue run mail --wait 5s -- sh -c 'exit 65'", check=False)
    sh(f"{send} held --order-key k && {send} second --order-key k --header kind=old")
    sh("althing queue run mail --lease 6s -- sh -c 'kill -9 $PPID'", check=False)
    sh(f"{send} ready")
    if engine != "kafka":
        sh(f"{send} delayed --delay 20s")
    if engine in BROKERS:
        return

    sh("althing queue send retried again")
    sh("althing queue run retried --backoff 20s --wait 1s -- false", check=False)
    sh("seq 150 | althing queue send bulk --lines")
    sh("althing queue run bulk -j 150 --lease 6s -- sh -c 'sleep 3; kill -9 $PPID'", check=False)
    if since("595b72c4"):
        sh("althing queue send paused waits && althing queue pause paused")
        sh("althing queue policy paused --attempts 7")


def store_job() -> None:
    """One task is done, one has failed, one was held in a crash, and one is open."""
    task = "case $ALTHING_ATTEMPT{}$FIXED in 1b) exit 1;; 1c) kill -9 $PPID;; esac; echo {}"
    sh(f"cd / && althing run old --detach --lease 4s --keep 36500d -- '{task}' ::: a b c 'd e'")
    sh("althing work --slots 1", check=False)


def store_outbox(url: str) -> None:
    sh(f"althing outbox init --from {url}")
    rows = "('orders', 'first', 'k'), ('orders', 'second', 'k')"
    sql(url, f"INSERT INTO althing_outbox (queue, body, order_key) VALUES {rows};")


def store_schedules() -> None:
    """Leaves a schedule that has run, and with a crontab also one that is paused."""
    with running("althing cron report '* * * * * *' -- touch ticked"):
        wait_until(Path("ticked").exists)
    Path("ticked").unlink()
    if since("53f0baca"):
        sh("althing cron pause report")
        Path("crontab").write_text("0 3 1 1 * echo new year\n")
        with running("althing cron nightly --file crontab"):
            wait_until(lambda: "nightly" in sh("althing cron list"))


def store_tasks(engine: str) -> None:
    """Leaves a plain task, and results, a flow and Django's tasks that are done or not."""
    python("import shop; shop.add_later.send(1, 2)")
    if not since("53f0baca") or engine in BROKERS:
        return

    with running(
        f"{sys.executable} -B -m althing.worker kept site_tasks --queue shop --queue default"
    ):
        facts[f"{engine} tasks"] = json.loads(python(SUBMIT_TASKS))
    waiting = python("import site_tasks; print(site_tasks.double.enqueue(4).id)")
    facts[f"{engine} waiting of Django"] = waiting.strip()
    if since("2974415f"):
        python("import shop; shop.later.task(name='shop.newer', version=2)(lambda: 0).send()")


SUBMIT_TASKS = """
import contextlib, json, time
import althing, kept, shop, site_tasks
from althing.tasks import chain, group

group = group([shop.add.call(1, 2), shop.add_later.call(3, 4)])
flow = chain(group, kept.total.step()).submit(id="flow", keep_result=kept.CENTURY)
kept.total.options(id="open").submit([5, 6])
kept.divide.options(id="done").submit(6, 3).result(30)
with contextlib.suppress(althing.TaskFailed):
    kept.divide.options(id="failed").submit(6, 0).result(30)

of_django = site_tasks.double.enqueue(3)
while not of_django.is_finished:
    time.sleep(0.1)
    of_django.refresh()
print(json.dumps({"flow": flow.id, "done of Django": of_django.id}))
"""

# Some keys of a flow expire after a month, and the tests must pass later too.
KEEP_TASK_KEYS = """
import althing, os
keys = althing.connect(os.environ["ALTHING_ENGINE"]).kv
for entry in keys.list("althing/task-"):
    keys.put(entry.key, entry.value)
"""


class Service(BaseHTTPRequestHandler):
    """The proxy for `SHOP`. It is down for `/down`, refuses `/refuse`, and accepts the rest."""

    failures: set[str] = set()  # noqa: RUF012

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        path = self.path.removeprefix(SHOP)
        if path == "/down":
            self.failures.add(self.headers["althing-transaction"].split(".")[0])
        self.send_response({"/down": 503, "/refuse": 409}.get(path, 200))
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


def store_sagas(proxy: str) -> None:
    """Leaves sagas that are finished, half done, half undone, large and new, and a TCC."""

    def submit(id: str, *steps: tuple[str, str], body: object = None) -> None:
        listed = [{"do": SHOP + do, "undo": SHOP + undo, "body": body} for do, undo in steps]
        sh(f"althing txn submit {id}", given=json.dumps({"steps": listed}))

    def post(path: str, body: object) -> None:
        headers = {"content-type": "application/json"}
        urlopen(Request(f"http://{api}/v1/transactions{path}", json.dumps(body).encode(), headers))

    api, step = free_address(), ("/take", "/put")
    Service.failures.clear()
    with running(
        f"env HTTP_PROXY={proxy} ALTHING_HTTP_PROXY={proxy} althing txn serve --listen {api}"
    ):
        wait_for_success(f"curl --silent http://{api}")
        submit("finished", step)
        submit("half", step, ("/down", "/put"))
        submit("undoing", ("/take", "/down"), ("/refuse", "/put"))
        submit("large", step, step, step, ("/down", "/put"), body="x" * 40_000)
        post("", {"kind": "tcc", "id": "reserved", "timeout_seconds": 600})
        post("/reserved/reservations", {"confirm": f"{SHOP}/down", "cancel": f"{SHOP}/put"})
        post("/reserved/confirm", {})
        wait_until(lambda: Service.failures >= {"half", "undoing", "large", "reserved"})
    submit("new", step)


def hold_commits(listener: socket.socket, port: int, is_decided: threading.Event) -> None:
    """Passes all to PostgreSQL on `port`, except the commit of a prepared branch."""

    def forward(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while (data := source.recv(1 << 16)) and b"COMMIT PREPARED" not in data:
                target.sendall(data)
            if data:
                is_decided.set()

    with suppress(OSError):
        while True:
            client, server = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
            for ends in [(client, server), (server, client)]:
                threading.Thread(target=forward, args=ends, daemon=True).start()


def store_decision(name: str, log: str) -> None:
    """Leaves a commit in a log. A dump lacks prepared branches, so the facts have their names."""
    postgres = os.environ["URL_OF_POSTGRES"]
    sql(postgres, "CREATE TABLE IF NOT EXISTS paid (log text)")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = urlsplit(postgres).port or 0
        proxied = postgres.replace(f":{port}", f":{listener.getsockname()[1]}")
        is_decided = threading.Event()
        threading.Thread(
            target=hold_commits, args=(listener, port, is_decided), daemon=True
        ).start()
        with running(f"decide {log} {proxied}", signal.SIGKILL):
            wait_until(is_decided.is_set)
    branches = sql(postgres, "SELECT gid FROM pg_prepared_xacts").split()
    assert len(branches) == 2, branches
    facts[f"{name} branches"] = branches
    sql(postgres, "".join(f"ROLLBACK PREPARED '{branch}';" for branch in branches))


def store_share() -> None:
    """Leaves a fetched copy with its receipt."""
    sh("mkdir model share && echo 1 > model/weights")
    with running("althing share model model"):
        sh("althing fetch model share/model --wait 30s")
    archive("share")


def store_on(engine: str, url: str, proxy: str) -> None:
    print(engine, flush=True)
    os.environ["ALTHING_ENGINE"] = url
    has_queues = since("e89c7d97") and engine != "zookeeper"
    wait_for_success("althing queue create mail" if has_queues else "althing locks")

    if engine not in BROKERS:
        store_sagas(proxy)
        if since("595b72c4"):
            store_schedules()
    if has_queues:
        if engine in ["sqlite", "postgres", "mariadb"]:
            store_outbox(url)
        if since("595b72c4") and engine != "kafka":
            store_tasks(engine)
        if since("53f0baca") and engine not in BROKERS:
            python(KEEP_TASK_KEYS)
        if engine not in BROKERS and (engine != "althing" or since("595b72c4")):
            store_job()
        store_messages(engine)
    if engine not in BROKERS:
        store_lock(engine)
    del os.environ["ALTHING_ENGINE"]


def store_all() -> None:
    server = ThreadingHTTPServer(("127.0.0.1", 0), Service)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    proxy = f"http://127.0.0.1:{server.server_port}"

    Path("password").write_text("secret\n")
    store_server("raft")
    store_server("paxos")
    if shutil.which("counter"):
        sh(f"counter machine {free_address()}")
        archive("machine")

    sqlite = f"sqlite:{Path('engine.db').resolve()}"
    store_on("sqlite", sqlite, proxy)
    with closing(sqlite3.connect("engine.db")) as file:
        compress("sqlite.sql", "\n".join(file.iterdump()).encode())
    if since("595b72c4"):
        os.environ["ALTHING_ENGINE"] = "sqlite:shares.db"
        store_share()
        del os.environ["ALTHING_ENGINE"]

    for name, url in os.environ.copy().items():
        if name.startswith("URL_OF_"):
            store_on(name.removeprefix("URL_OF_").lower(), url, proxy)
    with node("althing") as endpoint:
        store_on("althing", f"etcd://{endpoint}", proxy)
        store_decision("althing", f"etcd://{endpoint}/shop")

    store_decision("file", "file:decisions")
    archive("decisions")
    if since("53f0baca"):
        for database in ["postgres", "mariadb"]:
            store_decision(database, os.environ[f"URL_OF_{database.upper()}"])
    (FOLDER / "facts.json").write_text(json.dumps(facts, indent=2, sort_keys=True) + "\n")


with tempfile.TemporaryDirectory() as work:
    os.chdir(work)
    try:
        store_all()
    except BaseException:
        print(sh("tail -n 20 log"), file=sys.stderr)
        raise

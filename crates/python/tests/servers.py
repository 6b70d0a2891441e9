"""Real servers on free ports. Each function yields the URL of one, once it answers."""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest

import althing
from support import TIMEOUT, eventually, free_port, line, running

COMMAND = str(Path(sys.executable).with_name("althing"))
IS_ROOT = os.geteuid() == 0
Start = Callable[[], AbstractContextManager[subprocess.Popen[str]]]


def folder_of(server: str) -> Path:
    """Returns the folder of a server's programs, which `cargo xtask test` names, or skips."""
    variable = f"ALTHING_{server.upper()}"
    if variable not in os.environ:
        pytest.skip(f"{server} is not installed, and {variable} is not set")
    return Path(os.environ[variable])


def is_up(url: str) -> bool:
    try:
        althing.connect(url).close()
    except althing.Unreachable, althing.ServerError, althing.Unknown:
        return False
    return True


def answering(url: str) -> str:
    eventually(lambda: is_up(url))
    return url


def uwsgi_command(descriptor: int, module: str, options: str = "") -> list[str]:
    program = [sys.executable, "-c", "import pyuwsgi; pyuwsgi.run()"]
    options += (
        f" --master --enable-threads --die-on-term --need-app --http-socket fd://{descriptor}"
    )
    return [*program, "--module", module, *options.split()]


def redis_command(port: int, options: str = "") -> list[str]:
    durable = "--appendonly yes --appendfsync always"
    program = str(folder_of("redis") / "redis-server")
    return [program, *f"--bind 127.0.0.1 --port {port} {durable} {options}".split()]


@contextmanager
def redis(folder: Path, port: int | None = None) -> Iterator[str]:
    port = port or free_port()
    with running(redis_command(port), cwd=folder):
        yield answering(f"redis://127.0.0.1:{port}")


@contextmanager
def postgres() -> Iterator[str]:
    with postgres_data() as (start, url), start():
        yield answering(url)


@contextmanager
def postgres_data() -> Iterator[tuple[Start, str]]:
    """Yields a way to start a server, also after a crash, and its URL."""
    initdb = folder_of("postgres") / "initdb"
    # The server refuses to run as root.
    user, port = "postgres" if IS_ROOT else None, free_port()
    with tempfile.TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)
        options = ["--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8"]
        subprocess.run([initdb, *options, folder], check=True, user=user, cwd=folder)
        command = [str(initdb.with_name("postgres")), "-D", folder, "-k", folder, "-p", str(port)]
        # A killed server would leave its segments in /dev/shm.
        command += ["-c", "dynamic_shared_memory_type=mmap"]
        yield (
            lambda: running([*command, "-h", "127.0.0.1"], signal.SIGQUIT, user=user, cwd=folder),
            f"postgres://postgres@127.0.0.1:{port}/postgres",
        )


@contextmanager
def mariadb(folder: Path) -> Iterator[str]:
    start, url = mariadb_data(folder)
    with start():
        yield answering(url)


def mariadb_data(folder: Path) -> tuple[Start, str]:
    """Returns a way to start a server, also after a crash, and its URL."""
    program = str(folder_of("mariadb") / "mariadbd")
    port = free_port()
    options = ["--no-defaults", f"--datadir={folder}/data", f"--tmpdir={folder}"]
    options += ["--innodb-log-file-size=16M", *(["--user=root"] if IS_ROOT else [])]
    subprocess.run(
        ["mariadb-install-db", *options, "--auth-root-authentication-method=normal"], check=True
    )
    addresses = ["--bind-address=127.0.0.1", f"--port={port}", "--socket=socket"]
    return lambda: running([program, *options, *addresses]), f"mysql://root@127.0.0.1:{port}/test"


@contextmanager
def zookeeper(folder: Path) -> Iterator[str]:
    port = free_port()
    settings = f"tickTime=2000 dataDir={folder} admin.enableServer=false clientPort={port}"
    (folder / "zoo.cfg").write_text(f"{settings} clientPortAddress=127.0.0.1".replace(" ", "\n"))
    java = f"java -Xmx128m -XX:TieredStopAtLevel=1 -cp {folder_of('zookeeper')}/zookeeper.jar"
    main = "org.apache.zookeeper.server.ZooKeeperServerMain"
    with running([*java.split(), main, "zoo.cfg"], cwd=folder):
        yield answering(f"zookeeper://127.0.0.1:{port}/app")


@contextmanager
def cluster(folder: Path) -> Iterator[str]:
    variables = {"PATH": os.defpath, "HOME": str(folder), "TMPDIR": str(folder)}
    command = [COMMAND, "server", "dev", "--ports", "random"]
    with running(command, signal.SIGINT, stdout=subprocess.PIPE, env=variables) as dev:
        while "ALTHING_ENDPOINTS=" not in (printed := line(dev)):
            pass
        yield "etcd://" + ",".join(re.findall(r"127\.0\.0\.1:\d+", printed))


@contextmanager
def nats(folder: Path) -> Iterator[str]:
    port = free_port()
    programs = folder_of("nats")
    (folder / "nats.conf").write_text(f'jetstream {{store_dir: "{folder}", sync_interval: always}}')
    options = f"--addr 127.0.0.1 --port {port} --config nats.conf".split()
    with running([f"{programs}/nats-server", *options], cwd=folder):
        yield answering(f"nats://127.0.0.1:{port}")


@contextmanager
def rabbitmq(folder: Path) -> Iterator[str]:
    port, mapper_port = free_port(), str(free_port())
    programs = folder_of("rabbitmq")
    (folder / "plugins").write_text("[].")
    (folder / "node.conf").write_text(f"listeners.tcp.1 = 127.0.0.1:{port}\n")
    variables = {
        "PATH": f"{programs}:{os.defpath}",
        "HOME": str(folder),
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": mapper_port,
        "ERL_AFLAGS": "-kernel inet_dist_use_interface {127,0,0,1} +sbwt none",
        "RABBITMQ_NODENAME": "rabbit@localhost",
        "RABBITMQ_DIST_PORT": str(free_port()),
        "RABBITMQ_CONF_ENV_FILE": f"{folder}/none",
        "RABBITMQ_CONFIG_FILE": f"{folder}/node.conf",
        "RABBITMQ_ENABLED_PLUGINS_FILE": f"{folder}/plugins",
        "RABBITMQ_MNESIA_BASE": f"{folder}/data",
        "RABBITMQ_LOG_BASE": f"{folder}/log",
    }
    # The broker would start Erlang's port mapper as a daemon, which outlives it.
    with (
        running([f"{programs}/epmd", "-port", mapper_port], env=variables),
        running([f"{programs}/rabbitmq-server"], env=variables, cwd=folder),
    ):
        url = f"amqp://127.0.0.1:{port}"
        eventually(lambda: is_up(url), 3 * TIMEOUT)
        yield url

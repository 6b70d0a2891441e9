"""An application's own URL reaches its database, or the error says what to write."""

import subprocess
from pathlib import Path

import pytest

import althing
import servers
from servers import COMMAND
from support import TIMEOUT, free_port, running


def assert_same_engine(url: str, other: str) -> None:
    with althing.connect(url) as client, althing.connect(other) as rival, client.lock("same"):
        assert not rival.lock("same").acquire(blocking=False)


def test_the_urls_of_sqlalchemy(postgres_url: str, mariadb_url: str, tmp_path: Path) -> None:
    assert_same_engine(postgres_url, postgres_url.replace("postgres:", "postgresql+psycopg:"))
    pymysql = mariadb_url.replace("mysql:", "MariaDB+pymysql:")
    assert_same_engine(mariadb_url, f"{pymysql}?charset=utf8mb4")
    assert_same_engine(f"sqlite:{tmp_path}/a.db", f"sqlite+aiosqlite:///{tmp_path}/a.db")
    with pytest.raises(althing.InvalidInput, match="without `str`"):
        althing.connect(postgres_url.replace("@", ":***@"))


def test_the_urls_of_redis_py(tmp_path: Path) -> None:
    port, socket = free_port(), tmp_path / "s"
    command = servers.redis_command(port, f"--unixsocket {socket} --requirepass p")
    with running(command, cwd=tmp_path):
        url = servers.answering(f"redis://:p@127.0.0.1:{port}")
        for other in [
            f"{url}?db=5&decode_responses=True",
            f"{url}/1?db=5",
            f"unix://:p@{socket}?db=5",
        ]:
            assert_same_engine(f"{url}/5", other)


def test_a_path_after_three_slashes_opens_no_unexpected_file(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(althing.InvalidInput, match=f"`sqlite:{name}` or `sqlite:/{name}`"):
        althing.connect(f"sqlite:///{name}")
    (tmp_path / "data").mkdir()
    with pytest.raises(althing.InvalidInput, match="`sqlite:data/app` or `sqlite:app`"):
        althing.connect("sqlite://data/app")
    assert_same_engine(f"sqlite://{tmp_path}/old.db", "sqlite:old.db")
    # Now both readings of such a path have their folder, and only an existing file decides.
    tmp_path.joinpath(*tmp_path.parts[1:]).mkdir(parents=True)
    assert_same_engine(f"sqlite://{tmp_path}/old.db", "sqlite:old.db")
    with pytest.raises(althing.InvalidInput, match="two files"):
        althing.connect(f"sqlite://{tmp_path}/new.db")


@pytest.mark.parametrize("url", ["kafka://127.0.0.1:1", "althing://embedded?data=node"])
def test_an_engine_of_the_command_is_refused(url: str) -> None:
    with pytest.raises(althing.Unsupported, match="Python cannot use"):
        althing.connect(url)


@pytest.mark.parametrize("words", [["outbox", "init", "--from"], ["lock", "list", "--engine"]])
def test_the_command_takes_the_same_urls(words: list[str], name: str, tmp_path: Path) -> None:
    def run(url: str) -> subprocess.CompletedProcess[str]:
        command = [servers.COMMAND, *words, url]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)

    althing.connect(f"sqlite:{tmp_path}/a.db").close()
    taken = run(f"sqlite+aiosqlite:///{tmp_path}/a.db")
    assert taken.returncode == 0, taken.stderr

    refused = run(f"sqlite:///{name}")
    assert (refused.returncode, f"`sqlite:{name}` or" in refused.stderr) == (2, True)


def test_the_variables_name_the_store_as_for_the_command(
    cluster_url: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("ALTHING_ENGINE", raising=False)
    monkeypatch.setenv("ALTHING_ENDPOINTS", cluster_url.removeprefix("etcd://"))
    with althing.connect() as exported, althing.connect(cluster_url) as named:
        exported.kv.put(name, "here")
        assert named.kv.get(name)
    monkeypatch.setenv("ALTHING_CACERT", "absent.pem")
    with pytest.raises(althing.InvalidInput, match=r"absent\.pem"):
        althing.connect()
    monkeypatch.setenv("ALTHING_ENGINE", f"mem:{name}")
    with althing.connect() as exported:
        assert not exported.kv.get(name)


def test_a_named_engine_and_the_default_are_those_of_the_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ALTHING_ENGINES_FILE", str(tmp_path / "engines.toml"))
    for name in ["other", "usual"]:
        for line in [f"engine add {name} sqlite:{name}.db --default", f"kv put store {name}"]:
            subprocess.run([COMMAND, *line.split()], cwd=tmp_path, check=True, timeout=TIMEOUT)

    def store(name: str | None) -> list[bytes]:
        with althing.connect(name) as client:
            return [entry.value for entry in client.kv.list("store")]

    assert store(None) == [b"usual"]
    assert store("other") == [b"other"]
    monkeypatch.setenv("ALTHING_ENGINE", "other")
    assert store(None) == [b"other"]
    with pytest.raises(althing.InvalidInput, match="other, usual"):
        store("absent")

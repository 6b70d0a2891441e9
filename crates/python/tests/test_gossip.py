"""Gossip, in both APIs and with the command."""

import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import althing
from althing import gossip
from althing.aio import gossip as aio_gossip
from blocking import Blocking, stop_loops
from servers import COMMAND
from support import TIMEOUT, eventually, in_thread, line, script

Join = Callable[..., gossip.Gossip]
KEY, OTHER_KEY = "the-first-of-two-keys", "0123456789abcdef"


@pytest.fixture
def join(api: str) -> Iterator[Join]:
    module = gossip if api == "sync" else Blocking(aio_gossip)
    with ExitStack() as nodes:
        nodes.callback(stop_loops)
        yield lambda name, **options: nodes.enter_context(
            module.join(name, "127.0.0.1:0", probe_interval=0.2, **options)
        )


def remote(api: str, address: str, **options: Any) -> Any:
    if api == "sync":
        return gossip.Remote(address, **options)
    return Blocking(aio_gossip.Remote(address, **options))


def summary(event: althing.GossipEvent) -> tuple[str, str, dict[str, str]]:
    return event.change, event.member.name, event.member.tags


def test_nodes_see_joins_tags_and_leaves(join: Join, api: str) -> None:
    a = join("a", tags={"role": "cache"})
    events, alone = a.watch(), a.ring()
    assert summary(next(events)) == ("joined", "a", {"role": "cache"})
    b = join("b", seeds=a.address, tags={"old": ""})
    assert summary(next(events)) == ("joined", "b", {"old": ""})
    b.change_tags({"old": None, "port": "80"})
    assert summary(next(events)) == ("changed", "b", {"port": "80"})
    assert remote(api, b.address).change_tags({"port": "81"}).tags == {"port": "81"}
    assert summary(next(events)) == ("changed", "b", {"port": "81"})

    keys, ring = list(map(str, range(50))), a.ring()
    assert (len(alone.nodes), len(ring.nodes), ring is a.ring()) == (1, 2, True)
    assert list(map(ring.owner, keys)) == list(map(althing.Ring(["a", "b"]).owner, keys))

    b.leave()
    assert summary(next(events))[:2] == ("left", "b")
    assert [it[:3] for it in a.members()] == [("a", a.address, "alive")]
    for node in (a, remote(api, a.address)):
        assert [it.status for it in node.members(all=True)] == ["alive", "left"]
    seen, waiting = remote(api, a.address).watch(), in_thread(a.wait)
    assert next(seen).member.name == "a"
    a.leave()
    waiting.result(TIMEOUT)
    assert all(it.change == "left" for it in events)
    with pytest.raises(althing.Unreachable):
        list(seen)
    with pytest.raises(althing.Aborted):
        a.members()


def test_keys_and_seeds_come_from_the_variables_of_the_command(
    join: Join, api: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = join("a", keys=KEY)
    monkeypatch.setenv("ALTHING_GOSSIP_SEED", a.address)
    with pytest.raises(althing.Denied):
        join("b")
    monkeypatch.setenv("ALTHING_GOSSIP_KEY_FILE", KEY)
    with pytest.raises(althing.InvalidInput, match="key file: No such file") as raised:
        join("b")
    assert KEY not in str(raised.value)
    assert not raised.value.__context__
    (tmp_path / "key").write_text(f"\ufeff{KEY}\r\n")
    monkeypatch.setenv("ALTHING_GOSSIP_KEY_FILE", str(tmp_path / "key"))
    assert len(join("b").members()) == 2
    with pytest.raises(althing.Busy):
        join("b")
    assert subprocess.check_output([COMMAND, "gossip", "list"]).count(b"alive") == 2
    (tmp_path / "key").write_text(f"{OTHER_KEY}\n{KEY}")
    with pytest.raises(althing.InvalidInput, match="`Path`"):
        join("c", keys=str(tmp_path / "key"))
    a.set_keys(tmp_path / "key")
    assert remote(api, a.address, keys=OTHER_KEY).members()


def test_a_node_leaves_at_the_exit_of_its_own_process(join: Join) -> None:
    source = """
        from althing import gossip
        gossip.join(name, "127.0.0.1:0", seeds=[url], probe_interval=0.2)
        if os.fork() == 0:
            sys.exit()
        print(os.wait()[1])
        sys.stdin.read()
        """
    a = join("a")
    with script(source, a.address, "b") as process:
        assert line(process) == "0"
        assert [it.status for it in a.members(all=True)] == ["alive", "alive"]
        assert process.communicate(timeout=TIMEOUT) == ("", "")
    eventually(lambda: [it.status for it in a.members(all=True)] == ["alive", "left"])


def test_a_node_that_has_lost_its_name_raises() -> None:
    source = """
        from althing import gossip
        node = gossip.join(name, "127.0.0.1:0", seeds=url, probe_interval=0.2)
        print("joined")
        for use in (lambda: list(node.watch()), node.wait, node.members, node.ring):
            try:
                use()
            except althing.Busy:
                print("busy")
        """
    with (
        gossip.join("a", "127.0.0.1:0", probe_interval=0.2) as a,
        script(source, a.address, "b") as process,
    ):
        line(process)
        eventually(lambda: len(a.members(all=True)) == 2)
        os.kill(process.pid, signal.SIGSTOP)
        eventually(lambda: a.members(all=True)[1].status == "failed")
        with gossip.join("b", "127.0.0.1:0", seeds=a.address, probe_interval=0.2):
            os.kill(process.pid, signal.SIGCONT)
            assert process.communicate(timeout=TIMEOUT)[0].split() == ["busy"] * 4

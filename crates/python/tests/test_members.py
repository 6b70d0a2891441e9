"""The conformance cases of elections, groups, barriers and keys."""

import pytest

import althing
from althing import Change, Client, Entry
from support import TIMEOUT, eventually, in_thread


def test_observers_see_each_leader(client: Client, other: Client, name: str) -> None:
    first, second = client.election(name, "one"), other.election(name, b"two")
    leaders = (leader and leader.payload for leader in other.election(name).watch())
    assert (next(leaders), first.leader()) == (None, None)
    with first.campaign() as leading:
        assert next(leaders) == b"one"
        with pytest.raises(althing.Busy):
            second.campaign(wait=0)
        successor = in_thread(second.campaign)
        eventually(lambda: [it.payload for it in first.contenders()] == [b"one", b"two"])
        leading.set_payload("moved")
        assert next(leaders) == b"moved"
    with successor.result(TIMEOUT) as succeeding:
        assert next(filter(None, leaders)) == b"two"
        assert succeeding.token > leading.token
        loser = in_thread(first.campaign)
        eventually(lambda: len(first.contenders()) == 2)
        first.cancel()
        assert isinstance(loser.exception(TIMEOUT), althing.Aborted)


def test_a_group_tracks_its_members(client: Client, other: Client, name: str) -> None:
    lists = ([it.payload for it in members] for members in client.group(name).watch())
    with client.group(name).join("a"):
        assert next(lists) == [b"a"]
        with other.group(name).join("b"):
            assert next(lists) == [b"a", b"b"]
        assert next(lists) == [b"a"]
    assert other.group(name).members() == []


def test_a_barrier_opens_when_all_parties_arrive(client: Client, other: Client, name: str) -> None:
    with pytest.raises(althing.Busy):
        client.barrier(f"{name}-alone", 2).wait(0.5)
    for _ in range(2):
        party = in_thread(other.barrier(name, 2).wait)
        client.barrier(name, 2).wait(TIMEOUT)
        party.result(TIMEOUT)


def test_conditional_writes_are_atomic(client: Client, other: Client, name: str) -> None:
    first = client.kv.put(name, b"\x00\xff", if_revision=0)
    assert first
    assert other.kv.get(name) == Entry(name, b"\x00\xff", first)
    assert other.kv.put(name, "again", if_revision=0) is None
    second = other.kv.put(name, "é", if_revision=first)
    assert second
    assert not client.kv.delete(name, if_revision=first)
    assert client.kv.delete(name, if_revision=second)
    assert client.kv.get(name) is None
    assert (client.kv.put(name, "") or 0) > second > first


def test_keys_are_listed_watched_and_expire(client: Client, other: Client, name: str) -> None:
    for key in ["/b", "/a", "-outside"]:
        client.kv.put(name + key, key)
    assert [entry.value for entry in other.kv.list(f"{name}/")] == [b"/a", b"/b"]
    changes = other.kv.watch(f"{name}/")
    assert [change.entry for change in next(changes)] == other.kv.list(f"{name}/")
    client.kv.delete(f"{name}/a")
    assert next(changes) == [Change(f"{name}/a", None)]
    client.kv.put(f"{name}/b", "brief", ttl=0.2)
    eventually(lambda: other.kv.list(f"{name}/") == [])

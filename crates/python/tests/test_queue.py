"""The conformance cases of message queues."""

import subprocess
import sys
from pathlib import Path
from queue import Empty

import pytest

import althing
from althing import Client, Counts, Message
from support import TIMEOUT, eventually, in_thread


def test_a_message_arrives_unchanged_and_once_for_its_id(client: Client, name: str) -> None:
    queue = client.queue(name)
    assert queue.put(b"\x00\xff", id="7", key="k", headers={"trace": "1"})
    assert not queue.put("again", id="7")
    assert queue.put_all(["é", {"to": ["a"]}, Message(b"late", delay=3600)]) == 3
    with queue.get() as first:
        assert (first.message, first.attempt) == (Message(b"\x00\xff", "7", "k", {"trace": "1"}), 1)
        assert first.held
    with queue.get() as second, queue.get() as third:
        assert (second.text, third.json()) == ("é", {"to": ["a"]})
    with pytest.raises(Empty):
        queue.get(0)
    assert queue.purge() == 1
    assert queue.counts() == Counts(sent=4, done=3, ready=0, leased=0, delayed=0, dead=0, purged=1)


def test_a_poison_message_ends_among_the_dead_and_is_replayed(client: Client, name: str) -> None:
    queue, tokens = client.queue(name, attempts=2, backoff=(0.01, 0.01)), []
    queue.put("poison", id="p")
    for _ in range(2):
        with pytest.raises(KeyError), queue.get() as delivery:
            raise KeyError("address")
        tokens.append(delivery.token)
    [dead] = queue.dead()
    assert (dead.message.body, dead.attempts, dead.reason) == (b"poison", 2, "KeyError: 'address'")
    assert tokens[0] < tokens[1]
    assert queue.replay("p") == 1
    queue.get().release()
    with queue.get() as delivery:
        assert delivery.attempt == 1
        delivery.reject("hopeless")
    with pytest.raises(althing.InvalidInput, match="already"):
        delivery.done()
    assert queue.purge(dead=True) == 1


def test_after_a_crash_on_their_last_attempt_messages_come_one_at_a_time(tmp_path: Path) -> None:
    url = f"sqlite:{tmp_path}/queues.db"
    crash = """
import althing, os, sys
queue = althing.connect(sys.argv[1]).queue("mail", attempts=2, lease=1)
held = [queue.get(), queue.get()]
os._exit(0)
"""
    with althing.connect(url) as client:
        queue = client.queue("mail", attempts=2)
        queue.put_all(["a", "b"])
        for _ in range(2):
            subprocess.run([sys.executable, "-c", crash, url], check=True, timeout=TIMEOUT)
        for _ in range(2):
            with queue.get(TIMEOUT) as delivery:
                assert delivery.attempt == 3
                with pytest.raises(Empty):
                    queue.get(0.3)
        assert queue.counts().done == 2


def test_each_group_gets_every_message_in_the_order_of_its_key(
    client: Client, other: Client, name: str
) -> None:
    audit, received = client.queue(name, "audit"), []

    def consume(queue: althing.Queue) -> None:
        for delivery in queue:
            with delivery:
                received.append(int(delivery.body))

    queues = [client.queue(name), other.queue(name)]
    audit.create()
    queues[0].create()
    consumers = [in_thread(consume, queue) for queue in queues]
    audit.put_all(Message(b"%d" % number, key="one") for number in range(20))
    eventually(lambda: queues[0].counts().done == 20)
    assert received == list(range(20))
    assert audit.counts().ready == 20
    client.close()
    other.close()
    assert all(isinstance(it.exception(TIMEOUT), althing.Aborted) for it in consumers)

"""The example `crates/conformance/examples/shop.rs`, with replicas that are killed."""

import os
import subprocess
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import psycopg

import althing
import servers
from althing.tasks import Tasks
from support import TIMEOUT, eventually, line, running

ORDERS = 120


def test_each_order_is_billed_once_despite_a_panic_and_kills() -> None:
    command = [str(servers.folder_of("examples") / "shop"), "127.0.0.1:0"]

    def start() -> tuple[subprocess.Popen[str], str]:
        variables = os.environ | {"DATABASE_URL": f"{url}?statement-cache-capacity=100"}
        process = stack.enter_context(running(command, env=variables, stdout=subprocess.PIPE))
        return process, line(process)

    def post(order: int, cents: int) -> int:
        with closing(HTTPConnection(replicas[order % 3][1], timeout=TIMEOUT)) as connection:
            connection.request("POST", f"/orders/{order}/{cents}")
            return connection.getresponse().status

    with servers.postgres() as url, psycopg.connect(url) as database, ExitStack() as stack:
        replicas = [start() for _ in range(3)]
        client = stack.enter_context(althing.connect(url))
        queue = client.queue("billing")
        # This row is meant for another engine.
        database.execute("INSERT INTO althing_outbox (queue, body) VALUES ('audit', '')")
        # This task belongs to another application with a queue of the same name.
        other = Tasks("billing", f"{url}?prefix=staging").task(name="shop.bill")(lambda *_: None)
        other.options(transaction=database).send(1, 1000)
        database.commit()
        # The lock keeps tasks running until their replicas are killed.
        database.execute("LOCK althing_inbox")
        queue.create()
        queue.pause()
        assert [post(order, order) for order in range(ORDERS)] == [200] * ORDERS
        assert post(7, 1000) == 500, "the order exists, so its second task is rolled back"
        queue.resume()
        eventually(lambda: queue.counts().leased >= 16)
        for index in range(3):
            replicas[index][0].kill()
            if index == 1:
                database.commit()
            replicas[index] = start()
        eventually(lambda: (it := queue.counts()).done + it.dead == ORDERS, 90)
        assert [it.reason for it in queue.dead()] == ["the handler panicked: an order has no price"]
        billed = database.execute("SELECT billed FROM orders ORDER BY id").fetchall()
        assert billed == [(order,) for order in range(ORDERS)]
        left = database.execute("SELECT queue FROM althing_outbox ORDER BY seq").fetchall()
        assert left == [("audit",), ("billing",)]
        assert all(process.poll() is None for process, _ in replicas)

"""The example `checkout.py` adds up, although each process and the database are killed."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy

import servers
from support import IS_SOAK, TESTS, eventually, running
from test_outbox import sqlalchemy_url

ORDERS = 10_000 if IS_SOAK else 400
VICTIMS = ["orders", "coordinator", "stock", "worker", "database", "second coordinator"]


class Shop(ExitStack):
    """Starts each process again when it has failed, as a service manager does."""

    def __init__(self, kind: str, folder: Path) -> None:
        super().__init__()
        if kind == "postgres":
            database, self.url = self.enter_context(servers.postgres_data())
        else:
            database, self.url = servers.mariadb_data(folder)
        url = sqlalchemy_url(kind, self.url)
        self.engine = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)
        serve = [servers.COMMAND, "txn", "serve", "--listen", "127.0.0.1:0"]
        commands = {
            "orders": [sys.executable, "checkout.py", str(ORDERS)],
            "coordinator": serve,
            "second coordinator": serve,
            "stock": [str(servers.folder_of("examples") / "stock")],
            "worker": [sys.executable, "-m", "althing.worker", "checkout", "--slots", "2"],
        }
        variables = os.environ | {"ALTHING_ENGINE": self.url}
        self.starts = {"database": database}
        for name, it in commands.items():
            self.starts[name] = partial(running, it, cwd=TESTS.parent / "examples", env=variables)
        self.processes = {name: self.enter_context(it()) for name, it in self.starts.items()}

    def kill(self, name: str) -> None:
        if self.processes[name].poll() is None:
            pid = self.processes[name].pid
            for it in [str(pid), *Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]:
                with suppress(ProcessLookupError):
                    os.kill(int(it), signal.SIGKILL)

    def has(self, orders: int, condition: str) -> bool:
        time.sleep(0.1)
        for name, process in self.processes.items():
            if process.poll():
                self.processes[name] = self.enter_context(self.starts[name]())
        with suppress(sqlalchemy.exc.DBAPIError):
            return bool(self.column(f"count(*) FROM orders WHERE {condition}")[0] >= orders)
        return False

    def column(self, query: str) -> list[Any]:
        with self.engine.connect() as database:
            return list(database.exec_driver_sql(f"SELECT {query}").scalars())

    def sagas(self, *options: str) -> str:
        command = [servers.COMMAND, "txn", "list", "--engine", self.url, *options]
        return subprocess.check_output(command, text=True)


@pytest.mark.timeout(1500)
@pytest.mark.parametrize("database", ["postgres", "mariadb"])
def test_money_and_stock_add_up(database: str, tmp_path: Path) -> None:
    ended = "state IN ('shipped', 'declined')"
    with Shop(database, tmp_path) as shop:
        eventually(partial(shop.has, 1, "true"))
        victims = VICTIMS * (3 if IS_SOAK else 1)
        for count, victim in enumerate(victims):
            shop.kill(victim)
            # The kills are spread over the first step and the last.
            share = 2 * ORDERS * (count + 1) // (len(victims) + 1)
            goal = (share, "state <> 'placed'") if share < ORDERS else (share - ORDERS, ended)
            eventually(partial(shop.has, *goal), 600)
        eventually(partial(shop.has, ORDERS, ended), 600)
        eventually(lambda: not shop.sagas("--state", "running"))

        sold = "SELECT coalesce(sum(count), 0) FROM orders WHERE state = 'shipped'"
        stock = shop.column(f"count + ({sold} AND item = s.item) FROM stock s ORDER BY item")
        assert stock == [item * (ORDERS // 50) for item in range(1, 21)]
        money = f"balance + 10 * ({sold} AND customer = a.customer)"
        accounts = shop.column(f"{money} FROM accounts a ORDER BY customer")
        assert accounts == [customer * (ORDERS // 25) for customer in range(1, 51)]
        paid = shop.column(
            "concat(id, ' ', payment) FROM orders WHERE state = 'shipped' ORDER BY id"
        )
        assert paid == shop.column("concat(order_id, ' ', id) FROM payments ORDER BY order_id")
        states = "CASE state WHEN 'shipped' THEN 'done' ELSE 'undone' END"
        expected = shop.column(f"concat('order-', id, '\t', {states}) FROM orders")
        assert sorted(shop.sagas().splitlines()) == sorted(expected)
        undone = shop.sagas("--state", "undone", "-o", "json")
        assert all(it in undone for it in ["sold out", "too low", "no carrier"])
        assert len(paid) > ORDERS / 2

"""A shop whose orders are sagas. Orders and payment are here, and the stock is in Rust.

In this folder, with `pip install sqlalchemy psycopg`, or `pymysql` for MariaDB:

    export ALTHING_ENGINE=postgres://shop@localhost/shop
    python checkout.py 10000            # Creates the tables, and places the orders.
    althing txn serve
    python -m althing.worker checkout
    cargo run -F sqlx --example stock

Any of these processes, and the database, can be killed at any time. Start them again, and the money
and the stock add up. No transaction spans two services, so each could have its own database.
"""

import os
import random
import sys

from sqlalchemy import Connection, create_engine, inspect, make_url

from althing import outbox, sagas
from althing.sagas import Refused, Sagas, Step
from althing.tasks import Tasks

CUSTOMERS = 50
ITEMS = 20
PRICE = 10
TABLES = [
    "stock (item int PRIMARY KEY, count int)",
    "accounts (customer int PRIMARY KEY, balance int)",
    "payments (id serial, order_id int PRIMARY KEY)",
]
ORDERS = "orders (id int PRIMARY KEY, customer int, item int, count int, state text, payment int)"

url = make_url(os.environ["ALTHING_ENGINE"])
driver = "mysql+pymysql" if url.drivername == "mysql" else "postgresql+psycopg"
database = create_engine(url.set(driver))
tasks = Tasks("checkout", lease=5)
checkouts = Sagas()


def place(order: int, customer: int, item: int, count: int) -> None:
    """Commits the order and the start of its saga together, or neither."""
    steps = [
        Step(accept, decline, {"order": order}),
        Step("task:stock/take", "task:stock/put_back", {"item": item, "count": count}),
        Step(charge, refund, {"order": order, "customer": customer, "cents": count * PRICE}),
        Step(ship, body={"order": order}, inputs={"payment": 2}, pivot=True),
    ]
    insert = "INSERT INTO orders VALUES (%s, %s, %s, %s, 'placed', NULL)"
    with database.begin() as db:
        if not find(db, "SELECT 1 FROM orders WHERE id = %s", order):
            run(db, insert, order, customer, item, count)
            checkouts.start(f"order-{order}", steps, transaction=db)


@tasks.task
def accept(order: int) -> None:
    """Needs no barrier, because it changes an order only once."""
    with database.begin() as db:
        run(db, "UPDATE orders SET state = 'accepted' WHERE id = %s AND state = 'placed'", order)


@tasks.task
def decline(order: int) -> None:
    """Runs last when a saga is undone."""
    with database.begin() as db:
        run(db, "UPDATE orders SET state = 'declined' WHERE id = %s", order)


@tasks.task
def charge(order: int, customer: int, cents: int) -> int | None:
    """Returns the payment's ID, also if the call is a repeated one."""

    def pay(db: Connection) -> int | None:
        debit = "UPDATE accounts SET balance = balance - %s WHERE customer = %s AND balance >= %s"
        if not run(db, debit, cents, customer, cents):
            raise Refused("the balance is too low")
        return find(db, "INSERT INTO payments (order_id) VALUES (%s) RETURNING id", order)

    return sagas.once(database, pay)


@tasks.task
def refund(order: int, customer: int, cents: int) -> None:
    """Does nothing if the charge was refused."""

    def pay_back(db: Connection) -> None:
        run(db, "UPDATE accounts SET balance = balance + %s WHERE customer = %s", cents, customer)
        run(db, "DELETE FROM payments WHERE order_id = %s", order)

    sagas.once(database, pay_back)


@tasks.task
def ship(order: int, payment: int) -> None:
    """Cannot be undone, so it decides the saga."""
    if order % 25 == 0:
        raise Refused("no carrier delivers there")
    with database.begin() as db:
        run(db, "UPDATE orders SET state = 'shipped', payment = %s WHERE id = %s", payment, order)


def open_shop(orders: int) -> None:
    """Creates stock and money that are too little for some of the orders."""
    if inspect(database).has_table("orders"):
        return
    kind = database.dialect.name
    tables = [f"CREATE TABLE IF NOT EXISTS {it}" for it in TABLES]
    with database.begin() as db:
        for statement in [*tables, *outbox.schema(kind), *sagas.schema(kind)]:
            run(db, statement)
        if not find(db, "SELECT 1 FROM stock"):
            for item in range(1, ITEMS + 1):
                run(db, "INSERT INTO stock VALUES (%s, %s)", item, item * (orders // 50))
            for customer in range(1, CUSTOMERS + 1):
                run(db, "INSERT INTO accounts VALUES (%s, %s)", customer, customer * (orders // 25))
        run(db, f"CREATE TABLE {ORDERS}")


def find(db: Connection, query: str, *values: int) -> int | None:
    """Returns the first value."""
    return db.exec_driver_sql(query, values).scalar()


def run(db: Connection, statement: str, *values: int) -> int:
    """Returns the number of changed rows."""
    return db.exec_driver_sql(statement, values).rowcount


if __name__ == "__main__":
    open_shop(int(sys.argv[1]))
    for number in range(int(sys.argv[1])):
        pick = random.Random(number).randint
        place(number, pick(1, CUSTOMERS), pick(1, ITEMS), pick(1, 3))

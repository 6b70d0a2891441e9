"""The steps of `test_sagas.py`."""

import os
from decimal import Decimal
from typing import NewType

from althing.sagas import Refused
from althing.tasks import Tasks, current

Money = NewType("Money", Decimal)
tasks = Tasks("steps", attempts=1, lease=4)
failed: set[str] = set()


@tasks.task(retry_on=(KeyError,))
def double(number: int) -> int:
    """Its first attempt fails, which is no refusal."""
    saga = current().message.headers["althing-transaction"]
    if saga not in failed:
        failed.add(saga)
        raise OSError("a hiccup")
    return 2 * number


@tasks.task
async def check(number: int, limit: int) -> str:
    if number > limit:
        raise Refused(f"{number} is too much")
    return current().message.headers["traceparent"]


@tasks.task
def add_fee(price: Money) -> list[Decimal]:
    return [price, price + Decimal("12345678901234567.01")]


@tasks.task(attempts=3)
def crash() -> None:
    os._exit(1)


@tasks.task
def name_call() -> None:
    """Fails once after its work, as when the answer of a gateway is lost."""
    with open(os.environ["KEYS"], "a+") as keys:
        is_first = keys.tell() == 0
        print(current().id, file=keys)
    if is_first:
        raise TimeoutError

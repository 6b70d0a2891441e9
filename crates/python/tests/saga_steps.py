"""The steps of `test_sagas.py`."""

from decimal import Decimal
from typing import NewType

from althing.sagas import Refused
from althing.tasks import Tasks, current

Money = NewType("Money", Decimal)
tasks = Tasks("steps", attempts=1)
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

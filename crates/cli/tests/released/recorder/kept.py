"""The tasks with results, for the releases that have those."""

from shop import later, tasks

CENTURY = 100 * 365 * 24 * 3600


@tasks.task(keep_result=CENTURY, attempts=1)
def divide(a: int, b: int) -> int:
    return a // b


@later.task(keep_result=CENTURY)
def total(parts: list[int]) -> int:
    return sum(parts)

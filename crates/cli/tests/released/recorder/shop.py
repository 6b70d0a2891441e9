"""The tasks that the releases send, and that today's workers finish."""

from althing.tasks import Tasks

tasks = Tasks("shop")
later = Tasks("later")
"""No worker of a release works on it."""


@tasks.task
def add(a: int, b: int) -> int:
    return a + b


@later.task
def add_later(a: int, b: int) -> int:
    return a + b

"""What a type checker must know of a task. mypy checks it with all files, and pyright in a test."""

from typing import Any, assert_type

from althing.tasks import Sender, Submitted, Tasks, shared_task

tasks = Tasks("typed")


@tasks.task(keep_result=60)
def count(text: str) -> int:
    return len(text)


@shared_task
async def name() -> str:
    return "ann"


async def results(sender: Sender[[str]], submitted: Submitted) -> None:
    assert_type(count.submit("a").result(), int)
    assert_type(count.options(delay=1).submit("a").result(5), int)
    assert_type(count.submitted("id").result(), int)
    assert_type(name.submit().result(), str)
    assert_type(await (await name.submit_async()).result_async(), str)
    assert_type(sender.submit("a"), Submitted[Any])
    print(submitted.result().anything)
